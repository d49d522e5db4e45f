//! The nemesis injects faults into a cluster of real processes while clients use the cluster and record what they
//! observe. It then checks the observations against the cluster's guarantees.
//!
//! * `namespaces` isolates the run in its own namespaces. `net` provides the network between the processes: zones (one
//!   network namespace per process) and relays.
//! * `faults` injects and lifts faults. `clients` generates load, and `webhook` receives invoice changes.
//! * `run` executes the rounds, and `recovery` ends each round.
//! * `verdict` checks the guarantees, `waits` attributes payment downtime to faults, `availability` determines when
//!   each front node had to accept payments, and `report` prints the results.

mod args;
mod availability;
pub(crate) mod clients;
mod faults;
mod namespaces;
mod net;
mod previous;
mod recovery;
mod report;
mod round;
mod run;
mod verdict;
mod waits;
mod webhook;

pub use args::{Arguments, NetworkMode, RecordToFalsify};

use crate::{demo, signals};
use anyhow::{Result, bail};
use clap::Parser as _;
use futures::FutureExt as _;
use net::TestNetwork;
use std::{ffi::OsString, io::Read as _, process::ExitCode};
use tokio::sync::oneshot;

/// Exit code: a guarantee was violated.
const VIOLATED: u8 = 1;

/// Exit code: the run is inconclusive, for example because a fault kind never occurred. (2 is taken by usage errors.)
const DOES_NOT_COUNT: u8 = 5;

/// Exit code: the run could not be executed.
const NOT_RUN: u8 = 4;

/// Runs the nemesis with the given command line. The first argument is the program name.
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    // Replica and LND child processes run this executable too. Dispatch them before parsing the nemesis's arguments.
    let is_child = arguments.get(1).and_then(|first| first.to_str()).is_some_and(|arg| arg.starts_with("__"));
    if is_child {
        return demo::main(demo::Arguments::parse_from(arguments));
    }
    let parsed = Arguments::parse_from(&arguments);
    let further = arguments.get(1..).unwrap_or_default();
    let run = || tokio::runtime::Runtime::new()?.block_on(go(parsed, further).boxed_local());
    run().unwrap_or_else(|error| {
        eprintln!("nemesis: {error}");
        ExitCode::from(NOT_RUN)
    })
}

async fn go(mut arguments: Arguments, further: &[OsString]) -> Result<ExitCode> {
    if let Some(run) = arguments.inside {
        let net = TestNetwork::zones(run)?;
        if arguments.probe {
            net.probe_support().await?;
            return Ok(ExitCode::SUCCESS);
        }
        return interruptible(arguments, net, run, None).await;
    }
    let mut further = further.to_vec();
    if arguments.build_previous {
        let (path, commit) = previous::build()?;
        println!("Built the previous muxd from commit {commit}.");
        further.retain(|argument| argument != "--build-previous");
        further.extend(["--previous".into(), path.clone().into()]);
        further.extend(["--previous-commit".into(), commit.clone().into()]);
        arguments.previous = Some(path);
        arguments.previous_commit = Some(commit);
    }
    if arguments.seed.is_none() {
        let seed = rand::random::<u64>();
        arguments.seed = Some(seed);
        further.extend(["--seed".into(), seed.to_string().into()]);
    }
    let run = std::process::id();
    let refusal = match arguments.network {
        NetworkMode::Loopback => "requested with --network loopback".to_owned(),
        NetworkMode::Zones | NetworkMode::Auto => match namespaces::probe(run).await {
            Ok(()) => return Ok(namespaces::run(run, &further).await?),
            Err(why) if arguments.network == NetworkMode::Zones => {
                bail!("cannot create network namespaces: {why}; use --network loopback");
            }
            Err(why) => why,
        },
    };
    interruptible(arguments, TestNetwork::loopback(), run, Some(refusal)).await
}

/// Runs until completion or a signal. Dropping the run's future kills all child processes and removes the directory.
async fn interruptible(
    arguments: Arguments,
    net: TestNetwork,
    run: u32,
    loopback: Option<String>,
) -> Result<ExitCode> {
    let signalled = signals::exit_code()?;
    let left = if arguments.inside.is_some() { Some(parent_has_exited()?) } else { None };
    let left = async move {
        match left {
            // An error means that the thread that reads standard input has exited. Treat that as if the parent had
            // exited.
            Some(left) => drop(left.await),
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        code = Box::pin(run::run(arguments, net, run, loopback)) => code,
        code = signalled => Ok(code),
        () = left => Ok(ExitCode::from(signals::TERMINATED)),
    }
}

/// Returns a receiver that fires when the parent process closes this process's standard input.
fn parent_has_exited() -> std::io::Result<oneshot::Receiver<()>> {
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new().name("parent".into()).spawn(move || {
        let mut byte = [0];
        while let Ok(1..) = std::io::stdin().lock().read(&mut byte) {}
        // The send fails harmlessly if the run is already over.
        let _ = sender.send(());
    })?;
    Ok(receiver)
}
