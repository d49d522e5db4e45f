//! `muxcli`: the operator's and the shell script's way to the client API.
//!
//! Tables for people, `--json` for programs (its fields only ever grow). Every command says in its exit code
//! what can be done about a failure: see [`Failure`].

mod args;
mod backup;
mod completion;
mod connect;
mod decode;
mod drain;
mod failure;
mod front_node;
mod htlc;
mod invoice;
mod listed;
mod lnurl;
mod macaroon;
mod make;
mod member;
mod output;
mod qr;
mod settings;
mod status;
mod turns;
mod vacate;
mod want;
mod watch;
mod way;
mod webhook;

pub use args::Cli;
pub use failure::Failure;
pub use muxd_common::input::amount::{format_amount, parse_amount};

use args::{ClusterCommand, Command, MemberCommand, RestoreCommand};
use connect::Client;
use futures::FutureExt as _;
use std::ffi::OsString;
use std::process::ExitCode;

/// Runs `muxcli` with these arguments, the program's name first. `version` is what it answers to `--version`.
#[must_use]
pub fn main(arguments: Vec<OsString>, version: &'static str) -> ExitCode {
    let cli: Cli = match crate::cli::parse(arguments, version) {
        Ok(cli) => cli,
        // clap's own exit code for a wrong command line is 2 as well.
        Err(error) => error.exit(),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let outcome = match runtime {
        // Boxed: a future whose type it knows is compiled three times by `block_on`.
        Ok(runtime) => runtime.block_on(run(cli).boxed_local()),
        Err(error) => Err(Failure::Refused(error.to_string())),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            output::note(&format!("muxcli: {failure}"));
            failure.exit_code()
        }
    }
}

/// Runs one command, writing its result to standard output.
///
/// # Errors
/// [`Failure`], with the exit code.
pub async fn run(cli: Cli) -> Result<(), Failure> {
    let json = cli.json;
    // These ask nobody.
    match &cli.command {
        Command::Decode { text, qr } => return decode::run(text, *qr, json),
        Command::Completion { shell } => return completion::run(*shell, json),
        Command::Lnurl { address, qr } => return lnurl::run(address, *qr, json),
        _ => {}
    }
    if let Command::Backup(command) = &cli.command
        && let Some(done) = backup::run_here(command, json)
    {
        return output::print(&done?);
    }
    if let Command::Member(MemberCommand::Want(wish)) = &cli.command
        && let Some(former) = &wish.former
    {
        return output::print(&want::run_in_place_of(former, &cli.target, wish, json).await?);
    }
    let mut client = Client::connect(&cli.target).await?;
    let text = match cli.command {
        Command::Status => status::status(&mut client, json).await?,
        Command::TransferLeader { target } => status::transfer_leader(&mut client, target, json).await?,
        Command::Invoice(command) => return invoice::run(client, command, json).await,
        Command::Htlc(command) => htlc::run(&mut client, command, json).await?,
        Command::Backup(command) => backup::run(&mut client, command, json).await?,
        Command::Restore(RestoreCommand::Accept) => backup::accept(&mut client, json).await?,
        Command::FrontNode(command) => front_node::run(&mut client, command, json).await?,
        Command::Cluster(ClusterCommand::Found) => member::found_cluster(&client, json).await?,
        Command::Member(command) => member::run(&mut client, command, json).await?,
        Command::Drain { force } => drain::run(&client, force, json).await?,
        Command::BakeMacaroon(asked) => macaroon::bake(&client, asked, json).await?,
        Command::Macaroon(command) => macaroon::run(&client, command, json).await?,
        Command::Webhook(command) => webhook::run(&mut client, command, json).await?,
        Command::Settings(changes) => settings::run(&mut client, &changes, json).await?,
        Command::Decode { .. } | Command::Completion { .. } | Command::Lnurl { .. } => return Ok(()),
    };
    output::print(&text)
}
