//! `demo run`: a cluster with one application, for that application's tests. The package has the demo as `mux-sandbox`.

use super::{BusyMachine, DemoError, NEWEST_DEADLINE, RunOptions, SendingExample, console};
use crate::cluster::{Cluster, ClusterError, ClusterOptions, Executable};
use crate::progress::print_line;
use muxd_common::output;
use std::{path::Path, process::ExitCode};
use tokio::process::Command;
use tokio::signal::unix::{SignalKind, signal};

pub(super) async fn run(options: RunOptions) -> Result<ExitCode, DemoError> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    // Dropping the sandbox's future kills every process and removes a temporary directory.
    tokio::select! {
        result = Box::pin(serve(options)) => result,
        _ = interrupt.recv() => Ok(ExitCode::from(super::INTERRUPTED)),
        _ = terminate.recv() => Ok(ExitCode::from(super::TERMINATED)),
    }
}

async fn serve(options: RunOptions) -> Result<ExitCode, DemoError> {
    let mut setup = ClusterOptions::new(Executable::this()?);
    setup.dir = options.dir;
    setup.lnd_proxies = true;
    setup.paying_nodes = true;
    console::prepare(&mut setup);
    if let Some(busy) = BusyMachine::detect().filter(|busy| busy.needs_long_timeouts()) {
        output::note(busy.adapt(&mut setup));
    }
    let mut cluster = Cluster::start(setup).await?;
    cluster.wait_newest_level(NEWEST_DEADLINE).await.map_err(ClusterError::from)?;
    SendingExample::prepare(&cluster).await?;
    let macaroon = cluster.add_shop().await?;
    let variables = variables(&cluster, &macaroon);

    let Some((program, arguments)) = options.command.split_first() else {
        let export =
            |(name, value): (&str, String)| format!("export {name}='{}'", value.replace('\'', r"'\''"));
        print_line(&variables.map(export).join("\n"));
        output::note("The sandbox runs until you press Ctrl-C or send SIGTERM.");
        return std::future::pending().await;
    };
    let status = Command::new(program).args(arguments).envs(variables).kill_on_drop(true).status().await;
    let status = status
        .map_err(|error| DemoError::StepFailed(format!("cannot run {}: {error}", program.display())))?;
    Ok(status.code().and_then(|code| u8::try_from(code).ok()).map_or(ExitCode::FAILURE, ExitCode::from))
}

/// Returns the environment variables that connect the application, `muxcli` and `demo pay`.
fn variables(cluster: &Cluster, macaroon: &Path) -> [(&'static str, String); 5] {
    let replicas: Vec<_> = cluster.replicas.iter().map(|replica| replica.grpc.to_string()).collect();
    let lnds: Vec<_> = cluster.lnds.iter().map(|lnd| lnd.control_address.to_string()).collect();
    [
        ("MUXCLI_RPC", replicas.join(",")),
        ("MUXCLI_TLS_CERT", cluster.tls_cert.display().to_string()),
        ("MUXCLI_MACAROON", macaroon.display().to_string()),
        ("MUX_SANDBOX", cluster.options().executable.path().display().to_string()),
        ("MUX_SANDBOX_LND", lnds.join(",")),
    ]
}
