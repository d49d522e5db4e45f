use super::HtlcId;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

/// LND ends its stream within this time for an answer that it cannot carry out.
const BLAMED_FOR: Duration = Duration::from_secs(1);

/// So many are remembered.
const KEPT_MAX: usize = 10_000;

/// Refusals that LND must not get.
///
/// To fail an HTLC by a code LND needs the last update of its channel. It has none of a channel that is closing, and ends its stream for
/// that answer, and for the same answer on the next stream, up to an hour long (`htlcswitch/interceptable_switch.go`). When it dies its
/// stream ends, too: so an answer must have been there twice.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    sent: VecDeque<(Duration, HtlcId)>,
    suspected: BTreeSet<HtlcId>,
    harmful: BTreeSet<HtlcId>,
}

impl Refusals {
    /// LND gets one by a code.
    pub(super) fn sent(&mut self, now: Duration, key: HtlcId) {
        if self.sent.len() >= KEPT_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back((now, key));
    }

    /// LND's stream has ended. One of the last may have been the reason.
    pub(super) fn blame(&mut self, now: Duration) {
        for (_, key) in self.sent.drain(..).filter(|(at, _)| now.saturating_sub(*at) <= BLAMED_FOR) {
            if !self.suspected.insert(key) {
                self.harmful.insert(key);
            }
        }
        for keys in [&mut self.suspected, &mut self.harmful] {
            while keys.len() > KEPT_MAX {
                keys.pop_first();
            }
        }
    }

    pub(super) fn is_harmful(&self, key: &HtlcId) -> bool {
        self.harmful.contains(key)
    }
}
