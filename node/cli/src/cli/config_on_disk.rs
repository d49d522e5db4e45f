//! Notices when a running process could not start again with its configuration file.

use anyhow::ensure;
use muxd_setup::config::{Config, DataDirOwner};
use std::path::{Path, PathBuf};
use std::time::Duration;

const INTERVAL: Duration = Duration::from_secs(5);

/// The number of checks after which an unchanged file is loaded again, because the files that it names can change too.
const UNCHANGED_MAX: u64 = 12;

/// Returns the check for the file of a replica that runs with `running`. Its ports and its data directory are in use.
pub(super) fn of_replica(
    running: &Config,
    overrides: &[String],
) -> impl Fn(&Path) -> anyhow::Result<()> + Clone + use<> {
    let (running, overrides) = (running.clone(), overrides.to_vec());
    move |file| {
        let (config, _) = Config::examine(file, &overrides)?.into_parts()?;
        let is_same_owner = config.raft.data_dir != running.raft.data_dir
            || DataDirOwner::of(&config) == DataDirOwner::of(&running);
        ensure!(is_same_owner, "[cluster] names another cluster, network or replica than the data directory");
        for address in [config.raft.listen, config.api.listen, config.metrics.listen] {
            ensure!(
                mux_raft::network::listen((address.ip(), 0).into(), false).is_ok(),
                "cannot listen on {address}"
            );
        }
        Ok(())
    }
}

/// Calls `load` whenever the file differs from the last valid one, and passes the error, or an empty text, to `report`.
pub(super) async fn watch(
    file: PathBuf,
    load: impl Fn(&Path) -> anyhow::Result<()> + Clone + Send + 'static,
    report: impl Fn(&str) + Send,
) {
    let (mut valid, mut logged) = (None, String::new());
    for round in 0_u64.. {
        let (file, load, known) =
            (file.clone(), load.clone(), valid.clone().filter(|_| round % UNCHANGED_MAX != 0));
        let check = move || {
            // A pipe can be read only once.
            let is_special = file.metadata().is_ok_and(|found| !found.is_file());
            let content = if is_special { Some(Vec::new()) } else { std::fs::read(&file).ok() };
            if is_special || (content.is_some() && content == known) {
                Ok(content)
            } else {
                load(&file).map(|()| content)
            }
        };
        let Ok(outcome) = tokio::task::spawn_blocking(check).await else {
            return std::future::pending().await;
        };
        let error = outcome.as_ref().err().map(ToString::to_string).unwrap_or_default();
        valid = outcome.unwrap_or_default();
        metrics::gauge!("mux_config_invalid").set(f64::from(!error.is_empty()));
        if error != logged && !error.is_empty() {
            tracing::error!(error, "this process would not start again: correct its configuration file");
        }
        report(&error);
        logged = error;
        tokio::time::sleep(INTERVAL).await;
    }
}
