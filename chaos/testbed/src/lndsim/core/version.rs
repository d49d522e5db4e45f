//! Behavior that differs between LND versions.

/// Capacity in satoshis of the largest non-wumbo channel (lnwallet/confscale.go).
const CHANNEL_MAX_SAT: u64 = 16_777_215;

/// Minimum and maximum number of confirmations before LND 0.21 acts on a channel close (lnwallet/confscale.go,
/// confscale_prod.go).
const CONFIRMATIONS: (u32, u32) = (3, 6);

/// The version-dependent behavior of one LND release.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct VersionRules {
    /// Blocks before an incoming HTLC's expiry at which LND force-closes if it knows the preimage. All three deltas are
    /// from lncfg/config.go.
    pub(super) broadcast_delta: u32,
    /// `CltvRejectDelta`: blocks before an HTLC's expiry at which LND automatically fails it back.
    pub(super) reject_delta: u32,
    /// `CltvInterceptDelta`: blocks that an HTLC must have left to be intercepted, or to survive a replay.
    pub(super) intercept_delta: u32,
    /// Whether every commitment emits a channel event (htlcswitch/link.go, `NotifyChannelUpdate`).
    pub(super) commitment_events: bool,
    /// Whether LND has the bug of recording an HTLC as settled when the peer's timeout transaction beats LND's claim on
    /// chain (lnd#10869, fixed in 0.20.4 and 0.21.3).
    pub(super) any_spend_settles: bool,
    /// Whether the link stores an interceptor's preimage before it sends the settle (htlcswitch/link.go, `persistPreimage`).
    pub(super) stores_preimages: bool,
    /// Whether LND relays onion messages.
    pub(super) onion_messages: bool,
    /// Whether LND acts on a close at its first confirmation.
    acts_at_once: bool,
}

impl VersionRules {
    /// Returns the rules for a version string from `GetInfo`. An unparsable version counts as the newest.
    pub(super) fn of(version: &str) -> Self {
        let mut numbers = version.split(['.', '-']).map(str::parse::<u32>);
        let release = [(); 3].map(|()| numbers.next().and_then(Result::ok).unwrap_or(u32::MAX));
        let old = matches!(release, [0, 0..=20, _]);
        let broadcast_delta = if old { 10 } else { 16 };
        Self {
            broadcast_delta,
            reject_delta: broadcast_delta + 3,
            intercept_delta: broadcast_delta + 6,
            commitment_events: !old,
            any_spend_settles: release < if old { [0, 20, 4] } else { [0, 21, 3] },
            stores_preimages: release >= [0, 22, 0],
            onion_messages: !old,
            acts_at_once: old,
        }
    }

    /// Returns the confirmations that a closing transaction needs before LND acts on it
    /// (contractcourt/chain_watcher.go, `requiredConfsForSpend`).
    pub(super) fn close_confirmations(&self, capacity_sat: u64) -> u32 {
        if self.acts_at_once {
            return 1;
        }
        let (fewest, most) = CONFIRMATIONS;
        let scaled = u64::from(most).saturating_mul(capacity_sat) / CHANNEL_MAX_SAT;
        u32::try_from(scaled).unwrap_or(most).clamp(fewest, most)
    }
}

impl super::Core {
    /// Returns whether the node's version relays onion messages.
    #[must_use]
    pub fn relays_onion_messages(&self) -> bool {
        self.rules().onion_messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broadcast_reject_and_intercept_deltas_depend_on_the_lnd_version() {
        let deltas = |version| {
            let rules = VersionRules::of(version);
            (rules.broadcast_delta, rules.reject_delta, rules.intercept_delta)
        };
        assert_eq!(deltas("0.21.2-beta commit=v0.21.2-beta"), (16, 19, 22));
        assert_eq!(deltas("0.20.3-beta commit=v0.20.3-beta"), (10, 13, 16));
        assert_eq!(deltas("whatever"), (16, 19, 22));
    }

    #[test]
    fn a_large_channels_close_needs_more_confirmations() {
        let new = VersionRules::of("0.21.0-beta");
        let confirmations = [20_000, 8_388_607, 11_184_811, 16_777_215, 1_000_000_000];
        assert_eq!(confirmations.map(|sat| new.close_confirmations(sat)), [3, 3, 4, 6, 6]);
        assert_eq!(VersionRules::of("0.20.1-beta").close_confirmations(1_000_000_000), 1);
    }
}
