//! The faults that only the proxy can see. Replicas read them with the fence's status, and raise the alarms.

use mux_proto::mux::proxy::v1::FenceStatus;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The time in which a standby starts, and an interceptor reconnects after a reload.
pub(super) const GRACE: Duration = Duration::from_secs(10);

/// Clones refer to the same observations.
#[derive(Clone, Default)]
pub(super) struct ProxyHealth(Arc<Mutex<Observations>>);

#[derive(Default)]
struct Observations {
    /// The standbys that can use the node. `None` if the proxy runs without them.
    standbys: Option<i32>,
    alone_since: Option<Duration>,
    lacks_standby: bool,
    absent_interceptors: Vec<String>,
    cannot_close: bool,
    config_error: String,
}

impl ProxyHealth {
    /// Changes the number of standbys. From the first call on, the proxy should have one.
    pub(super) fn count_standbys(&self, change: i32) {
        *self.0.lock().standbys.get_or_insert(0) += change;
    }

    /// A standby cannot connect while the node is down, so it is missed only while the proxy holds the slot.
    pub(super) fn observe(&self, holds_slot: bool, absent_interceptors: Vec<String>, now: Duration) {
        let mut seen = self.0.lock();
        let is_alone = holds_slot && seen.standbys == Some(0);
        let since = seen.alone_since.unwrap_or(now);
        seen.alone_since = is_alone.then_some(since);
        seen.lacks_standby = is_alone && now.saturating_sub(since) >= GRACE;
        seen.absent_interceptors = absent_interceptors;
    }

    /// Records whether the macaroon forbids the protective force-close, and returns the former value.
    pub(super) fn set_cannot_close(&self, cannot_close: bool) -> bool {
        std::mem::replace(&mut self.0.lock().cannot_close, cannot_close)
    }

    pub(super) fn set_config_error(&self, error: &str) {
        error.clone_into(&mut self.0.lock().config_error);
    }

    pub(super) fn add_to(&self, status: FenceStatus) -> FenceStatus {
        let seen = self.0.lock();
        FenceStatus {
            lacks_standby: seen.lacks_standby,
            absent_interceptors: seen.absent_interceptors.clone(),
            cannot_close: seen.cannot_close,
            config_error: seen.config_error.clone(),
            ..status
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_is_lacking_only_if_one_is_wanted_and_the_slot_was_held_for_ten_seconds() {
        let health = ProxyHealth::default();
        for (secs, change, holds_slot, is_lacking) in [
            (0, None, true, false),
            (20, None, true, false),
            (21, Some(0), true, false),
            (31, None, true, true),
            (32, Some(1), true, false),
            (40, Some(-1), false, false),
            (90, None, true, false),
            (100, None, true, true),
        ] {
            if let Some(change) = change {
                health.count_standbys(change);
            }
            health.observe(holds_slot, Vec::new(), Duration::from_secs(secs));
            assert_eq!(health.add_to(FenceStatus::default()).lacks_standby, is_lacking, "{secs}");
        }
    }
}
