//! Ends the full-disk fault. A replica may exit on a disk that fills up suddenly, but its ballast file must let it start
//! again before anybody frees space.

use super::{
    disk::{log_since, logged_enospc},
    engine::{FaultEngine, POLL_INTERVAL, last_lines},
};
use crate::cluster::{ClusterError, Host};
use std::time::Duration;
use tokio::time::Instant;

/// Timeout for a replica to serve its API after a start on a full disk.
const START_MAX: Duration = Duration::from_secs(60);

/// Time after disk space is freed during which a replica's exit is still attributed to the full disk.
const FULL_NOTICED: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug)]
pub(super) enum FullDiskStep {
    /// The disk is full. A replica that has just started, or has an older version, had no ballast file.
    Filled { has_ballast: bool },
    /// The replica exited, and was started at this time on the full disk.
    Restarted(Instant),
    /// Space was freed. The replica may still exit.
    Freed,
}

impl FaultEngine {
    /// Takes the fault's next step. Returns the time until the one after it, or `None` if the fault is over.
    pub(super) async fn advance_full_disk(
        &mut self,
        id: u64,
        step: &mut FullDiskStep,
        log_from: u64,
    ) -> Result<Option<Duration>, ClusterError> {
        let Some(at) = self.place(id) else { return Ok(None) };
        let replica = &mut self.cluster.replicas[at];
        let (name, runs) = (replica.name.clone(), replica.process.is_running());
        let output = log_since(replica.process.log(), log_from);
        let evidence = |what: &str| format!("{name} {what}: …\n{}", last_lines(&output));
        match *step {
            FullDiskStep::Restarted(_) if runs && replica.client.status().await.is_ok() => {
                self.progress.say(format!("{name} has started on its full disk."));
            }
            FullDiskStep::Restarted(since) if runs && since.elapsed() < START_MAX => {
                return Ok(Some(POLL_INTERVAL));
            }
            FullDiskStep::Restarted(_) => {
                self.violate("does_not_start_on_a_full_disk", evidence("had a ballast file"));
            }
            _ if !runs && !logged_enospc(&output) => {
                let evidence = evidence("exited with a full disk but did not log ENOSPC");
                self.violate("ended_for_another_reason_than_its_disk", evidence);
            }
            FullDiskStep::Filled { has_ballast: true } if !runs => {
                *step = FullDiskStep::Restarted(Instant::now());
                return self.start(id).map(|()| Some(POLL_INTERVAL));
            }
            FullDiskStep::Filled { .. } | FullDiskStep::Freed => {}
        }
        self.net.fill(Host::Replica(id), false)?;
        if !runs {
            return self.start(id).map(|()| None);
        }
        let was_full = !matches!(std::mem::replace(step, FullDiskStep::Freed), FullDiskStep::Freed);
        Ok(was_full.then_some(FULL_NOTICED))
    }
}
