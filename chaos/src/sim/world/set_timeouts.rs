//! Checks that no accepted HTLC set is failed before its timeout, measured in log time. `logs/replay/incomplete_sets`
//! checks incomplete sets, because that needs the state after every entry.

use mux_raft::machine::State;
use mux_raft::machine::model::{DetailsCause, Event, EventKind, FailReason, Settings, TemporaryCause};
use mux_raft::types::{LogTimeMs, PaymentHash};
use std::collections::BTreeMap;

/// The time at which each undecided HTLC set was last accepted.
#[derive(Debug, Default)]
pub(super) struct SetTimeoutChecker(BTreeMap<PaymentHash, LogTimeMs>);

impl SetTimeoutChecker {
    /// Returns a violation for each HTLC set that these events fail too early.
    pub(super) fn check(&mut self, state: &State, new_events: &[Event]) -> Vec<String> {
        new_events.iter().filter_map(|event| self.observe(event, state.cluster.settings())).collect()
    }

    fn observe(&mut self, event: &Event, settings: &Settings) -> Option<String> {
        let (hash, now_ms) = (event.hash, event.time_ms);
        match &event.kind {
            EventKind::Accepted { .. } => {
                self.0.insert(hash, now_ms);
                None
            }
            EventKind::SetFailed { reason, .. } => {
                let (waited_ms, least_ms) =
                    (now_ms.saturating_sub(self.0.remove(&hash)?), settings.accept_timeout_ms);
                let is_timeout = matches!(
                    reason,
                    FailReason::IncorrectDetails { cause: DetailsCause::AcceptTimeout, .. }
                        | FailReason::Temporary { cause: TemporaryCause::GateClosed }
                );
                (is_timeout && waited_ms < least_ms).then(|| {
                    format!("the accepted HTLC set of {hash} was failed after {waited_ms} ms, but its timeout is {least_ms} ms")
                })
            }
            EventKind::Settling { .. } => {
                self.0.remove(&hash);
                None
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::machine::model::InvoiceState;
    use mux_raft::types::{CircuitKey, Msat, NodePubkey, SetId};

    const HASH: PaymentHash = PaymentHash([7; 32]);

    fn event(time_ms: LogTimeMs, kind: EventKind) -> Event {
        Event { sequence: 1, time_ms, hash: HASH, state: InvoiceState::Open, kind }
    }

    fn joined(time_ms: LogTimeMs) -> Event {
        let key = CircuitKey { node: NodePubkey([2; 33]), chan_id: 1, htlc_id: 1 };
        event(time_ms, EventKind::HtlcJoined { key, amount_msat: Msat(1) })
    }

    fn accepted(time_ms: LogTimeMs) -> Event {
        event(time_ms, EventKind::Accepted { set_id: SetId([1; 32]), amount_msat: Msat(1) })
    }

    fn failed(time_ms: LogTimeMs, reason: FailReason) -> Event {
        event(time_ms, EventKind::SetFailed { reason, amount_msat: Msat(1) })
    }

    #[test]
    fn failing_a_set_before_its_timeout_is_reported() {
        let settings = Settings { accept_timeout_ms: 12_000, ..Settings::default() };
        let gate = FailReason::Temporary { cause: TemporaryCause::GateClosed };
        let on_chain = FailReason::IncorrectDetails { height: 9, cause: DetailsCause::OnChain };
        let unheard = FailReason::IncorrectDetails { height: 9, cause: DetailsCause::AcceptTimeout };
        for (events, wrong) in [
            (vec![joined(1_000), accepted(4_000), failed(16_000, gate)], false),
            (vec![joined(1_000), accepted(4_000), failed(15_999, gate)], true),
            (vec![joined(1_000), accepted(4_000), failed(15_999, unheard)], true),
            (vec![joined(1_000), accepted(4_000), failed(4_001, on_chain)], false),
            // A second attempt gets its own timeout.
            (vec![accepted(1_000), failed(13_000, gate), accepted(13_500), failed(25_000, gate)], true),
            (vec![failed(1_000, gate)], false),
        ] {
            let mut patience = SetTimeoutChecker::default();
            let found: Vec<String> =
                events.iter().filter_map(|event| patience.observe(event, &settings)).collect();
            assert_eq!(!found.is_empty(), wrong, "{events:?}: {found:?}");
        }
    }
}
