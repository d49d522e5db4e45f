use super::HtlcId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// If LND's stream ends within this time after a FAIL response, that response is suspected of having ended it.
const BLAMED_FOR: Duration = Duration::from_secs(1);

/// How long a channel stays suspected after a FAIL response on it preceded the end of a stream.
const CHANNEL_SUSPECTED_FOR: Duration = Duration::from_secs(600);

/// The maximum number of HTLCs in each of the [`HarmfulFailDetector`]'s collections.
const KEPT_MAX: usize = 10_000;

/// Detects FAIL responses that end LND's stream, so that they are not sent again.
///
/// To fail an HTLC with a failure code, LND needs the channel's last update. It has none for a closing channel, so it
/// ends the stream, and does so again for the same response on later streams for up to an hour
/// (`htlcswitch/interceptable_switch.go`). The stream also ends when LND dies, so a response counts as harmful only
/// after it has preceded the end of a stream twice.
#[derive(Debug, Default)]
pub(super) struct HarmfulFailDetector {
    sent: VecDeque<(Duration, HtlcId)>,
    suspected: BTreeSet<HtlcId>,
    harmful: BTreeSet<HtlcId>,
    /// The time at which each channel was last suspected.
    channels: BTreeMap<u64, Duration>,
}

impl HarmfulFailDetector {
    /// Records a FAIL response that has no encrypted failure message.
    pub(super) fn sent(&mut self, now: Duration, key: HtlcId) {
        if self.sent.len() >= KEPT_MAX {
            self.sent.pop_front();
        }
        self.sent.push_back((now, key));
    }

    /// After LND's stream has ended, marks the FAIL responses that were sent just before as possible causes.
    pub(super) fn blame(&mut self, now: Duration) {
        self.channels.retain(|_, at| now.saturating_sub(*at) < CHANNEL_SUSPECTED_FOR);
        for (_, key) in self.sent.drain(..).filter(|(at, _)| now.saturating_sub(*at) <= BLAMED_FOR) {
            self.channels.insert(key.chan_id, now);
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

    pub(super) fn is_channel_suspected(&self, now: Duration, chan_id: u64) -> bool {
        self.channels.get(&chan_id).is_some_and(|at| now.saturating_sub(*at) < CHANNEL_SUSPECTED_FOR)
    }

    pub(super) fn is_harmful(&self, key: &HtlcId) -> bool {
        self.harmful.contains(key)
    }
}
