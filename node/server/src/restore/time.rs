//! Checks this host's clock against the front nodes' clocks. A restore takes the new cluster's numbers and the ends of
//! its gaps from the time, and both last.

use super::JournalSources;
use futures::future::join_all;
use mux_raft::clock::{Clock, OutsideTime};
use mux_raft::machine::State;
use mux_raft::machine::cluster::clock::SMALL_ERROR_MS;
use muxd_common::time::format_ms;
use muxd_front_node::{Dialer, VerifiedNodes};
use muxd_replica::clocks::read_clock;
use std::time::Duration;
use tokio::time::timeout;

const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The time of a restore.
pub(super) struct RestoreClock<'a> {
    host: &'a dyn Clock,
    /// How far the host's clock is ahead of the front nodes' clocks, if that is more than a small error.
    error_ms: u64,
    /// Whether the front nodes confirm the host's clock.
    is_confirmed: bool,
}

impl<'a> RestoreClock<'a> {
    pub(super) async fn read(sources: &JournalSources<'_>, backup: &State, host: &'a dyn Clock) -> Self {
        let readings = sources.fronts(backup).into_values().map(|front| async move {
            let dialer =
                Dialer::new(front, &sources.links.network, sources.guarded_net(), VerifiedNodes::default());
            let read = async { read_clock(&dialer.attach().await.ok()?.client, host).await };
            Some((timeout(READ_TIMEOUT, Box::pin(read)).await.ok()??, host.monotonic()))
        });
        let readings = join_all(readings).await;
        let now = host.monotonic();
        let current = |(time, at): (OutsideTime, Duration)| {
            time.after(u64::try_from(now.saturating_sub(at).as_millis()).unwrap_or(0))
        };
        let readings: Vec<_> = readings.into_iter().flatten().map(current).collect();
        Self::of(host, OutsideTime::of_majority(&readings))
    }

    fn of(host: &'a dyn Clock, outside: OutsideTime) -> Self {
        let wall_ms = host.wall_ms();
        let error_ms =
            if outside.contradicts(wall_ms) { wall_ms.saturating_sub(outside.latest_ms) } else { 0 };
        Self { host, error_ms, is_confirmed: outside.confirms(wall_ms) }
    }

    fn date_ms(&self) -> u64 {
        self.host.wall_ms().saturating_sub(self.error_ms)
    }

    /// Returns the present as a log time of this state.
    pub(super) fn now_ms(&self, state: &State) -> u64 {
        self.date_ms().saturating_add(state.cluster.calendar().offset_ms())
    }

    /// Corrects the dates of new records if the restored state is from the future. Returns the text for the operator.
    pub(super) fn finish(&self, state: &mut State) -> String {
        let (restored, now) = (format_ms(state.date_ms()), format_ms(self.date_ms()));
        let is_from_future = state.date_ms() > self.date_ms().saturating_add(2 * SMALL_ERROR_MS);
        let future = format!("the backup or the journals have records dated {restored}, but it is {now}.");
        let mut warnings = Vec::new();
        if self.error_ms > 0 {
            warnings.push(format!(
                "this host's clock shows {}, but the front nodes' clocks show {now}. The restore used their time. Correct \
                 the wrong clocks. If they are the front nodes', gaps may end later than shown.",
                format_ms(self.host.wall_ms())
            ));
        } else if !self.is_confirmed {
            warnings.push(format!(
                "the front nodes did not confirm this host's clock, which shows {now}. If that is wrong, correct it, and \
                 restore again before you start the replica."
            ));
        }
        // An earlier date needs both sources, because a wrong one would add payments to a closed period.
        if is_from_future && self.is_confirmed {
            state.correct_restored_dates(self.date_ms());
            warnings
                .push(format!("{future} Those records keep their dates, and new ones get the right date."));
        } else if is_from_future {
            warnings.push(format!("{future} Once the clocks are right, run `muxcli cluster confirm-time`."));
        }
        warnings.iter().flat_map(|warning| ["\nWARNING: ", warning, "\n"]).collect()
    }
}
