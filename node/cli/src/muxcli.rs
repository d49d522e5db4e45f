//! `muxcli`: the command-line client of the API, for operators and shell scripts.
//!
//! Commands print tables by default and JSON with `--json`. JSON fields may be added, but are never renamed or removed.
//! The exit code indicates whether a failed command can be retried: see [`Failure`].

mod address;
mod annotation;
mod app;
mod args;
mod backup;
mod books;
mod certificates;
mod clock;
mod completion;
mod connect;
mod console;
mod create_invoice;
mod decode;
mod decommission;
mod desired_members;
mod destination;
mod disable_wait;
mod doctor;
mod drain;
mod endpoint;
mod export;
mod failover;
mod failure;
mod finding;
mod firewall;
mod front_node;
mod gaps;
mod headline;
mod help;
mod hints;
mod htlc;
mod indexes;
mod invoice;
mod keys;
mod ledger;
mod lnurl;
mod macaroon;
mod member;
mod offer;
mod one_replica;
mod output;
mod paged_list;
mod qr;
mod recovery;
mod refusals;
mod restore;
mod resubscribe;
mod rollout;
mod root_keys;
mod search;
mod sending;
mod settings;
mod status;
mod watch;
mod webhook;

pub(crate) use rollout::check_feature_level;

pub use args::Cli;
pub use failure::Failure;
pub(crate) use recovery::confirm_recovery_file;

use crate::formats::Formats;
use args::{ClusterCommand, Command, MemberCommand, RestoreCommand};
use clap::CommandFactory as _;
use connect::Client;
use futures::FutureExt as _;
use std::ffi::OsString;
use std::process::ExitCode;

/// Runs `muxcli` with `arguments`, which start with the program name. `--version` prints `version`.
pub fn main(arguments: Vec<OsString>, version: &'static str, formats: &dyn Formats) -> ExitCode {
    let cli: Cli = match crate::arguments::parse(help::with_groups(Cli::command()), arguments, version) {
        Ok(cli) => cli,
        // clap exits with code 2 on a usage error, which matches `Failure::Usage`.
        Err(error) => error.exit(),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let outcome = match runtime {
        // The future is boxed because `block_on` compiles a future of a concrete type three times.
        Ok(runtime) => runtime.block_on(run(cli, formats).boxed_local()),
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

/// Runs one command and writes its result to standard output.
pub async fn run(cli: Cli, formats: &dyn Formats) -> Result<(), Failure> {
    let json = cli.json;
    match &cli.command {
        // These commands work offline.
        Command::Decode { text, qr } => return decode::run(text, *qr, json),
        Command::Completion { shell } => return completion::run(*shell, json),
        Command::Lnurl { address, qr } => return lnurl::run(address, *qr, json),
        // These commands connect to every replica.
        Command::Certificates(command) => {
            return Box::pin(certificates::run(command, &cli.target, json)).await;
        }
        Command::Keys(command) => return Box::pin(keys::run(command, &cli.target, json, formats)).await,
        Command::Doctor { strict } => return Box::pin(doctor::run(&cli.target, *strict, json)).await,
        _ => {}
    }
    // These commands connect only if they need to.
    if let Command::Backup(command) = &cli.command {
        return output::print(&backup::run(command, &cli.target, json, formats).await?);
    }
    if let Command::Firewall(args) = &cli.command {
        return output::print(&firewall::run(args, &cli.target, json, formats).await?);
    }
    if let Command::Member(MemberCommand::Want(args)) = &cli.command
        && let Some(former) = &args.former
    {
        return output::print(&desired_members::run_in_place_of(former, &cli.target, args, json).await?);
    }
    let mut client = Client::connect(&cli.target).await?;
    let text = match cli.command {
        Command::Status => status::status(&mut client, json).await?,
        Command::TransferLeader { target } => status::transfer_leader(&mut client, target, json).await?,
        Command::Invoice(command) => return invoice::run(client, command, json).await,
        Command::Search(args) => return search::run(&mut client, args, json).await,
        Command::App(command) => return Box::pin(app::run(&mut client, command, json)).await,
        Command::Offer(command) => return Box::pin(offer::run(&mut client, command, json)).await,
        Command::Address(command) => address::run(&mut client, command, json).await?,
        Command::Ledger(command) => ledger::run(&mut client, command, json).await?,
        Command::Pay(args) => Box::pin(sending::pay(&mut client, &args, json)).await?,
        Command::Payment(command) => return sending::payment(client, command, json).await,
        Command::Budget(command) => sending::budget(&mut client, command, json).await?,
        Command::Htlc(command) => htlc::run(&mut client, command, json).await?,
        Command::Books(command) => return books::run(&client, command, json).await,
        Command::Decommission(step) => return Box::pin(decommission::run(&mut client, step, json)).await,
        Command::Restore(RestoreCommand::Finish(args)) => {
            return Box::pin(restore::finish(&mut client, args, json, formats)).await;
        }
        Command::Restore(RestoreCommand::Accept { gaps, lost_keys }) => match (gaps, lost_keys) {
            (true, _) => backup::accept_gaps(&client, json).await?,
            (_, true) => backup::accept_lost_keys(&client, json).await?,
            _ => backup::accept(&mut client, json).await?,
        },
        Command::FrontNode(command) => front_node::run(&mut client, command, json).await?,
        Command::Cluster(command) => run_cluster(&mut client, command, json).await?,
        Command::Member(command) => member::run(&mut client, command, json).await?,
        Command::Drain { force } => drain::run(&client, &cli.target, force, json).await?,
        Command::BakeMacaroon(args) => macaroon::bake(&mut client, args, json).await?,
        Command::Macaroon(command) => macaroon::run(&mut client, command, json).await?,
        Command::Webhook(command) => webhook::run(&mut client, command, json).await?,
        Command::Settings(changes) => settings::run(&mut client, &changes, json).await?,
        Command::Console { url } => console::run(&mut client, url, json).await?,
        Command::Hints { amount } => hints::run(&mut client, amount, json).await?,
        Command::Backup(_)
        | Command::Certificates(_)
        | Command::Keys(_)
        | Command::Firewall(_)
        | Command::Doctor { .. }
        | Command::Decode { .. }
        | Command::Completion { .. }
        | Command::Lnurl { .. } => return Ok(()),
    };
    output::print(&text)
}

async fn run_cluster(client: &mut Client, command: ClusterCommand, json: bool) -> Result<String, Failure> {
    match command {
        ClusterCommand::Found => member::found_cluster(client, json).await,
        ClusterCommand::RaiseIndexes(args) => indexes::raise(client, args, json).await,
        ClusterCommand::ConfirmTime { force } => clock::confirm(client, force, json).await,
        ClusterCommand::Resume { yes } => recovery::resume(client, yes, json).await,
    }
}
