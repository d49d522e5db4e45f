//! Invariants on funds, checked after every tick against the replicas' applied states and the outcomes that payers
//! receive.

use super::link_guarantees::{LinksSnapshot, SettlementCheckFindings, check_preconditions};
use super::{decisions, direct_payments::is_own, environment::Environment, set_timeouts::SetTimeoutChecker};
use crate::ledger::{LndView, PaymentOutcome, PaymentRecord};
use crate::sim::coverage::{Condition, Coverage};
use crate::sim::{host::HostClock, time::SimTime};
use mux_proto::lndsim::v1::{ClientAnswer, HtlcEntry, htlc_failure::Speaker, outcome};
use mux_raft::machine::model::{DetailsCause, Event, EventKind, FailReason};
use mux_raft::types::{CircuitKey, LogIndex, LogTimeMs, NodePubkey, PaymentHash};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// The longest time between an HTLC's proposal and its application, in milliseconds. A proposal that is applied later
/// has no effect, because the link owner's session has expired by then.
const PROPOSED_WITHIN_MS: u64 = 3_000;

/// The HTLC sets and decisions observed so far.
#[derive(Debug, Default)]
pub(super) struct SettlementChecker {
    /// The sequence number of the last event that any replica has applied.
    sequence: u64,
    /// The index of the last entry that any replica has applied.
    applied: LogIndex,
    /// The undecided HTLCs of each invoice, for coverage. The failure of any competing set resets them.
    sets: BTreeMap<PaymentHash, HtlcSet>,
    /// The settle decisions that at least one replica has applied.
    decided: BTreeMap<PaymentHash, SettleDecision>,
    /// The decided invoices that are not final yet.
    open: BTreeSet<PaymentHash>,
    /// The invoices whose preimage was sent to an LND node.
    told: BTreeSet<PaymentHash>,
    /// The invoices that were cancelled or have expired.
    over: BTreeSet<PaymentHash>,
    /// The number of HTLC outcomes already checked, by node.
    outcomes: Vec<usize>,
    /// The links at the previous check, by replica.
    links: Vec<LinksSnapshot>,
    timeouts: SetTimeoutChecker,
}

/// A settle decision: when it was first applied, its event's sequence number, and the range of entries that contains
/// it.
#[derive(Clone, Debug)]
struct SettleDecision {
    at: SimTime,
    sequence: u64,
    entries: RangeInclusive<LogIndex>,
}

#[derive(Debug, Default)]
struct HtlcSet {
    keys: BTreeSet<CircuitKey>,
    last: Option<CircuitKey>,
    accepted: bool,
}

impl HtlcSet {
    fn nodes(&self) -> usize {
        self.keys.iter().map(|key| key.node).collect::<BTreeSet<NodePubkey>>().len()
    }
}

impl SettlementChecker {
    /// Returns the decision time of each decided HTLC set that is not final yet.
    pub(super) fn unsettled(&self) -> impl Iterator<Item = SimTime> + '_ {
        self.open.iter().filter_map(|hash| self.decided_at(hash))
    }

    /// Returns whether any decided HTLC set's preimage has not been sent to an LND node yet.
    pub(super) fn has_unsent_preimage(&self) -> bool {
        self.open.iter().any(|hash| !self.told.contains(hash))
    }

    /// Returns when the decision for this hash was first applied.
    pub(super) fn decided_at(&self, hash: &PaymentHash) -> Option<SimTime> {
        self.decided.get(hash).map(|decided| decided.at)
    }

    /// Returns the range of entries that contains the decision for this hash.
    pub(super) fn decided_by(&self, hash: &PaymentHash) -> Option<RangeInclusive<LogIndex>> {
        self.decided.get(hash).map(|decided| decided.entries.clone())
    }

    /// Records that a replica sent a preimage after applying events up to `applied`. Returns the violation, if any.
    pub(super) fn record_sent(&mut self, hash: PaymentHash, applied: u64) -> Option<&'static str> {
        self.told.insert(hash);
        match self.decided.get(&hash) {
            None => Some("without a settle decision"),
            Some(decided) if decided.sequence > applied => Some("before it applied the decision"),
            Some(_) => None,
        }
    }

    /// Returns whether any replica has applied a decision for this hash.
    pub(super) fn is_decided(&self, hash: &[u8]) -> bool {
        PaymentHash::try_from(hash).is_ok_and(|hash| self.decided.contains_key(&hash))
    }

    /// Records and checks an event. `entries` is the range that contains the entry that caused it.
    fn observe(
        &mut self,
        now: SimTime,
        entries: RangeInclusive<LogIndex>,
        event: &Event,
    ) -> (Vec<Condition>, Option<String>) {
        self.sequence = event.sequence;
        let (mut met, mut wrong) = (Vec::new(), None);
        match &event.kind {
            EventKind::HtlcJoined { key, .. } => {
                let set = self.sets.entry(event.hash).or_default();
                set.keys.insert(*key);
                set.last = Some(*key);
            }
            EventKind::Accepted { .. } => self.sets.entry(event.hash).or_default().accepted = true,
            EventKind::SetFailed { reason, .. } => {
                let set = self.sets.remove(&event.hash).unwrap_or_default();
                met.extend(condition_of(reason, set.accepted));
                if self.decided.contains_key(&event.hash) && self.open.contains(&event.hash) {
                    wrong =
                        Some(format!("the HTLC set of {} was failed after its settle decision", event.hash));
                }
            }
            EventKind::Settling { .. } => {
                let set = self.sets.remove(&event.hash).unwrap_or_default();
                if set.nodes() > 1 {
                    met.push(Condition::SetOverNodes);
                }
                let decided = SettleDecision { at: now, sequence: event.sequence, entries };
                if self.decided.insert(event.hash, decided).is_some() {
                    wrong = Some(format!("two HTLC sets of invoice {} were decided", event.hash));
                }
                if self.over.contains(&event.hash) {
                    wrong =
                        Some(format!("invoice {} was decided after its cancellation or expiry", event.hash));
                }
                self.open.insert(event.hash);
            }
            EventKind::Settled { .. } | EventKind::Partial { .. } => {
                met.extend(matches!(event.kind, EventKind::Partial { .. }).then_some(Condition::Partial));
                if !self.open.remove(&event.hash) {
                    wrong =
                        Some(format!("invoice {} became {:?} without a decision", event.hash, event.kind));
                }
            }
            EventKind::Canceled | EventKind::Expired | EventKind::Voided => {
                self.over.insert(event.hash);
                if self.decided.contains_key(&event.hash) {
                    wrong =
                        Some(format!("invoice {} became {:?} after its decision", event.hash, event.kind));
                }
            }
            EventKind::HtlcFinal { key, .. } => {
                if let Some(set) = self.sets.get_mut(&event.hash) {
                    set.keys.remove(key);
                }
            }
            EventKind::Added => {}
        }
        (met, wrong)
    }

    /// Records the coverage conditions that can be determined only at the end of a run.
    pub(super) fn add_coverage(&self, payments: &[PaymentRecord], lnds: &[LndView], coverage: &Coverage) {
        let htlcs = lnds.iter().flat_map(|lnd| &lnd.htlcs);
        htlcs.flat_map(conditions_of).for_each(|condition| coverage.met(condition));
        payments.iter().filter_map(condition_of_payment).for_each(|condition| coverage.met(condition));
    }

    /// Checks the newly applied events and the outcomes that payers received.
    pub(super) fn check(&mut self, env: &Environment) {
        let (mut wrong, mut complete, mut joined) = (Vec::new(), Vec::new(), Vec::new());
        self.links.resize_with(env.hosts.len(), LinksSnapshot::default);
        for (at, host) in env.hosts.iter().enumerate() {
            if !host.is_up() {
                self.links[at] = LinksSnapshot::default();
            }
            let column = host.column();
            let Some(seen) = host.replica() else { continue };
            let known = self.sequence;
            let (links, timeouts) = (&mut self.links[at], &mut self.timeouts);
            let known_up_to = links.applied();
            let (applied, new_events, SettlementCheckFindings { wrong: unheld, met }, decided) =
                seen.read(|state| {
                    let new_events: Vec<Event> = if state.receiving.event_sequence() <= known {
                        Vec::new()
                    } else {
                        state.receiving.events_after(known).cloned().collect()
                    };
                    let gates = check_preconditions(links, state, &new_events);
                    let mut decided: Vec<String> =
                        new_events.iter().flat_map(|event| decisions::check(state, event)).collect();
                    decided.extend(timeouts.check(state, &new_events));
                    if state.applied().index != known_up_to {
                        decided.extend(decisions::overdue(state));
                    }
                    let by = |event: Event| (decisions::entry_of(state, &event), event);
                    (
                        state.applied().index,
                        new_events.into_iter().map(by).collect::<Vec<_>>(),
                        gates,
                        decided,
                    )
                });
            wrong.extend(unheld);
            wrong.extend(decided);
            met.into_iter().for_each(|condition| env.coverage.met(condition));
            for (by, event) in new_events {
                env.trace.digest(env.now, column, &[b"event", &event.sequence.to_be_bytes()]);
                if matches!(event.kind, EventKind::Settling { .. } | EventKind::Partial { .. }) {
                    let what = format_args!("{:?} of {}", event.kind, event.hash);
                    env.trace.event(env.now, column, what);
                }
                let since_then = self.applied.saturating_add(1)..=applied;
                let entries = by.map_or(since_then, |entry| entry..=entry);
                let (met, found) = self.observe(env.now, entries, &event);
                met.into_iter().for_each(|condition| env.coverage.met(condition));
                wrong.extend(found);
                if let EventKind::HtlcJoined { key, .. } = &event.kind {
                    joined.push((event.hash, event.time_ms, *key));
                }
                if matches!(event.kind, EventKind::Accepted { .. }) {
                    let last = self.sets.get(&event.hash).and_then(|set| set.last);
                    complete.extend(last);
                }
            }
            self.applied = self.applied.max(applied);
        }
        complete.into_iter().for_each(|last| cover_completing_replay(env, last));
        wrong.extend(joined.into_iter().filter_map(|joined| check_joined(env, joined)));
        wrong.extend(self.check_outcomes(env));
        env.report(wrong);
    }

    /// Checks the HTLC outcomes since the previous call, and returns the violations.
    fn check_outcomes(&mut self, env: &Environment) -> Vec<String> {
        let mut wrong = Vec::new();
        self.outcomes.resize(env.lnds.len(), 0);
        for (lnd, known) in env.lnds.iter().zip(&mut self.outcomes) {
            let Some(node) = lnd.running() else { continue };
            let new_events = node.outcomes_since(*known);
            *known += new_events.len();
            for told in new_events {
                let settled = matches!(told.result, Some(outcome::Result::SettledPreimage(_)));
                let result = if settled { "settled" } else { "failed" };
                env.trace.event(env.now, lnd.column(), format_args!("HTLC {} {result}", told.htlc_id));
                let Ok(hash) = PaymentHash::try_from(told.payment_hash.as_ref()) else { continue };
                let ours = node
                    .htlc(told.chan_id, told.htlc_id)
                    .is_none_or(|htlc| htlc.forwarded_chan_id == 0 && !is_own(&htlc));
                if settled && ours && !self.decided.contains_key(&hash) {
                    wrong.push(format!(
                        "{}: the preimage of {hash} was revealed before its decision",
                        lnd.alias()
                    ));
                }
            }
        }
        wrong
    }
}

fn condition_of(reason: &FailReason, accepted: bool) -> Option<Condition> {
    match reason {
        FailReason::IncorrectDetails { cause: DetailsCause::Canceled, .. } if accepted => {
            Some(Condition::AcceptedCanceled)
        }
        FailReason::IncorrectDetails { cause: DetailsCause::AcceptTimeout, .. } => {
            Some(Condition::AcceptedTimedOut)
        }
        FailReason::IncorrectDetails { cause: DetailsCause::Deadline, .. } => Some(Condition::DeadlineMet),
        FailReason::IncorrectDetails { cause: DetailsCause::SetOnChain | DetailsCause::OnChain, .. } => {
            Some(Condition::UndecidedOnChain)
        }
        _ => None,
    }
}

fn condition_of_payment(payment: &PaymentRecord) -> Option<Condition> {
    let [end] = payment.ends.as_slice() else { return None };
    match (payment.order.label.as_str(), end) {
        ("overpaid", _) if payment.has_preimage() => Some(Condition::Overpaid),
        ("any amount", PaymentOutcome::Settled) => Some(Condition::AnyAmountPaid),
        ("stateless", PaymentOutcome::Settled) => Some(Condition::StatelessPaid),
        ("blinded", PaymentOutcome::Settled) => Some(Condition::BlindedPaid),
        ("blinded", PaymentOutcome::Failed(failure)) if failure.is_blinded() => {
            Some(Condition::BlindedFailed)
        }
        ("two-phase", PaymentOutcome::Settled) => Some(Condition::TwoPhasePaid),
        ("held", PaymentOutcome::Settled) => Some(Condition::HeldPaid),
        ("held", PaymentOutcome::Failed(_)) => Some(Condition::HeldReturned),
        ("given", PaymentOutcome::Settled) => Some(Condition::GivenPaid),
        ("cancelled in flight", PaymentOutcome::Failed(_)) => Some(Condition::CanceledInFlight),
        ("paid again", PaymentOutcome::Failed(_)) => Some(Condition::PaidAgain),
        ("probe", PaymentOutcome::Failed(_)) => Some(Condition::ProbeFailed),
        ("expired", PaymentOutcome::Failed(_)) => Some(Condition::ExpiredFailed),
        _ => None,
    }
}

fn conditions_of(htlc: &HtlcEntry) -> Vec<Condition> {
    let mut met = Vec::new();
    let settles = || htlc.answers.iter().filter(|answer| answer.action == "SETTLE");
    if settles().count() > 1 {
        met.push(Condition::SettledAgain);
    }
    // LND accepts only one response per HTLC, so a second accepted response means that it lost the first.
    let lost = |action: &str| {
        let taken = |answer: &&ClientAnswer| answer.error.is_empty() && !answer.on_chain;
        htlc.answers.iter().filter(taken).filter(|answer| answer.action == action).count() > 1
    };
    met.extend(lost("SETTLE").then_some(Condition::SettleRescued));
    met.extend(lost("FAIL").then_some(Condition::FailRescued));
    if settles().any(|answer| answer.on_chain) && htlc.node_paid {
        met.push(Condition::DecidedOnChain);
    }
    let failed = match htlc.outcome.as_ref().and_then(|outcome| outcome.result.as_ref()) {
        Some(outcome::Result::Failed(failure)) => Some(failure.speaker()),
        _ => None,
    };
    if htlc.answers.is_empty() && htlc.offers > 0 && failed == Some(Speaker::FrontNode) {
        met.push(Condition::FailedByLnd);
    }
    if htlc.offers > 1 && !htlc.answers.is_empty() {
        met.push(Condition::Replayed);
    }
    if htlc.ghost_offers > 0 {
        let ours = htlc.forwarded_chan_id == 0;
        met.push(if ours { Condition::GhostDelivered } else { Condition::GhostForward });
    }
    met
}

/// Checks that an HTLC that joined a set at log time `time_ms` was still pending at LND.
fn check_joined(
    env: &Environment,
    (hash, time_ms, key): (PaymentHash, LogTimeMs, CircuitKey),
) -> Option<String> {
    let lnd = env.lnds.iter().find(|lnd| lnd.node() == key.node)?;
    let htlc = lnd.running()?.htlc(key.chan_id, key.htlc_id).filter(|htlc| htlc.ghost_offers > 0)?;
    let ended_ms = htlc.r#final?.unix_ms;
    // Tolerate a short delay: an HTLC that was proposed while still pending can be applied after LND resolved it,
    // for example when a new leader commits its predecessor's entries.
    let ago_ms = HostClock::wall_at(env.now).min(time_ms).saturating_sub(ended_ms);
    (ago_ms > PROPOSED_WITHIN_MS)
        .then(|| format!("HTLC {key} joined the set of {hash} {ago_ms} ms after it was resolved"))
}

/// Records coverage if the HTLC that completed a set was a replay.
fn cover_completing_replay(env: &Environment, key: CircuitKey) {
    let Some(lnd) = env.lnds.iter().find(|lnd| lnd.node() == key.node) else { return };
    let htlc = lnd.running().and_then(|node| node.htlc(key.chan_id, key.htlc_id));
    if htlc.is_some_and(|htlc| htlc.offers > 1) {
        env.coverage.met(Condition::CompletedByReplay);
    }
}

#[cfg(test)]
mod tests;
