//! Log output for applied entries, with the fields `payment_hash`, `circuit_key`, `term` and `index`.
//!
//! A settled payment produces one info line in the whole cluster: the leader logs the decision. Every replica logs all
//! other steps at debug level, and alarms at error level.

use crate::machine::model::{DetailsCause, Event, EventKind, FailReason, InvoiceState};
use crate::machine::{Alarm, State};
use crate::raft_types::LogId;
use crate::types::CircuitKey;
use mux_raft_io::list;

/// Maximum number of HTLCs listed in the log line of a decision. The size of the set is always logged.
const KEYS_LOGGED_MAX: usize = 8;

/// The size and the first circuit keys of an HTLC set that an entry decided to settle.
#[derive(Debug, Default)]
pub(super) struct SettledSetSummary {
    parts: usize,
    keys: Vec<CircuitKey>,
}

/// Looks up the HTLC set of each settle decision in `changes`, in the state after the entry.
pub(super) fn decided(state: &State, changes: &[Event]) -> Vec<SettledSetSummary> {
    let settling = changes.iter().filter(|event| matches!(event.kind, EventKind::Settling { .. }));
    let sets =
        settling.map(|event| state.receiving.invoice(&event.hash).and_then(|invoice| invoice.set.as_ref()));
    let decided = sets.map(|set| SettledSetSummary {
        parts: set.map_or(0, |set| set.parts.len()),
        keys: set.iter().flat_map(|set| &set.parts).take(KEYS_LOGGED_MAX).copied().collect(),
    });
    decided.collect()
}

/// Logs the effects of an entry. `leads` is set on the leader that appended the entry, which logs some events at a
/// higher log level than the followers.
pub(super) fn log_changes(at: LogId, leads: bool, changes: &[Event], decided: Vec<SettledSetSummary>) {
    let (term, index) = (at.leader_id.term, at.index);
    let mut decided = decided.into_iter();
    for Event { hash, kind, state, .. } in changes {
        match kind {
            EventKind::Settling { set_id, amount_msat } => {
                let SettledSetSummary { parts, keys } = decided.next().unwrap_or_default();
                if leads {
                    tracing::info!(
                        payment_hash = %hash, circuit_key = %list(&keys), parts, %set_id, amount_msat = amount_msat.0,
                        term, index, "payment settles: the decision is committed to the Raft log"
                    );
                } else {
                    tracing::debug!(
                        payment_hash = %hash, circuit_key = %list(&keys), parts, %set_id, amount_msat = amount_msat.0,
                        term, index, "payment settles"
                    );
                }
            }
            EventKind::Partial { received_msat } if leads => tracing::warn!(
                payment_hash = %hash, received_msat = received_msat.0, term, index,
                "payment only partially received: some HTLCs were lost after the decision to settle"
            ),
            EventKind::HtlcJoined { key, amount_msat } => tracing::debug!(
                payment_hash = %hash, circuit_key = %key, amount_msat = amount_msat.0, term, index,
                "HTLC added to a set"
            ),
            EventKind::HtlcFinal { key, state } => tracing::debug!(
                payment_hash = %hash, circuit_key = %key, ?state, term, index, "HTLC reached its final resolution"
            ),
            EventKind::SetFailed {
                reason: FailReason::IncorrectDetails { cause: DetailsCause::Deadline, height },
                amount_msat,
            } if leads && *state == InvoiceState::Canceled => tracing::warn!(
                payment_hash = %hash, amount_msat = amount_msat.0, height, term, index,
                "canceled an accepted hold invoice: the application did not settle it before its block deadline"
            ),
            EventKind::SetFailed { reason, amount_msat } => tracing::debug!(
                payment_hash = %hash, ?reason, amount_msat = amount_msat.0, term, index, "HTLC set failed"
            ),
            EventKind::Added
            | EventKind::Accepted { .. }
            | EventKind::Settled { .. }
            | EventKind::Partial { .. }
            | EventKind::Canceled
            | EventKind::Voided
            | EventKind::Expired => {
                tracing::debug!(payment_hash = %hash, change = ?kind, term, index, "invoice changed");
            }
        }
    }
}

/// Counts the amounts that an entry made final. Call it only on the leader that appended the entry, so that followers
/// and replays of the Raft log do not count a payment again.
pub(super) fn count_received(changes: &[Event]) {
    for event in changes {
        if let EventKind::Settled { received_msat } | EventKind::Partial { received_msat } = &event.kind {
            metrics::counter!("mux_received_msat_total").increment(received_msat.0);
        }
    }
}

/// Logs an alarm and counts it in the metrics. This happens on every replica, and again when a replica re-applies the
/// entry after a restart.
pub(super) fn log_alarm(at: LogId, alarm: Alarm) {
    let (kind, key) = match alarm {
        Alarm::SettledWithoutDecision(key) => ("settled_without_decision", key),
        Alarm::DecidedPartLost(key) => ("decided_part_lost", key),
        Alarm::Unconfirmed(key) => ("unconfirmed", key),
        Alarm::ContradictingFinal(key) => ("contradicting_final", key),
    };
    metrics::counter!("mux_alarms_total", "alarm" => kind).increment(1);
    let (term, index) = (at.leader_id.term, at.index);
    tracing::error!(circuit_key = %key, alarm = kind, term, index, "ALARM: {}", meaning(alarm));
}

fn meaning(alarm: Alarm) -> &'static str {
    match alarm {
        Alarm::SettledWithoutDecision(_) => "LND settled an HTLC that the cluster never decided to settle",
        Alarm::DecidedPartLost(_) => "an HTLC of a decided payment or of an accepted hold invoice was lost",
        Alarm::Unconfirmed(_) => {
            "the final resolution of a decided HTLC is unknown: check the LND node, then use `muxcli htlc resolve`"
        }
        Alarm::ContradictingFinal(_) => {
            "LND reported two different final resolutions for one HTLC; the first one is kept"
        }
    }
}
