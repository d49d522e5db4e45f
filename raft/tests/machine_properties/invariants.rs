//! The invariants that must hold after every entry of any history.

#![allow(unreachable_pub, clippy::unwrap_used)]

use super::state_view::StateView;
use mux_raft::archive::InvoiceOrder;
use mux_raft::machine::model::*;
use mux_raft::types::*;
use std::collections::BTreeMap;

/// Checks the invariants. Remembers every decision, even after the state has pruned it.
#[derive(Default)]
pub struct InvariantChecker {
    verdicts: BTreeMap<CircuitKey, Verdict>,
    /// All HTLCs that were known after the previous entry.
    htlcs: BTreeMap<CircuitKey, Htlc>,
    /// The latest deadline that each HTLC has had while its set was accepted. From level 7 on it never decreases.
    accepted_deadlines: BTreeMap<CircuitKey, BlockHeight>,
    events: Vec<Event>,
    pub decisions: u64,
    pub settled: u64,
    pub partial: u64,
    pub attempts: u64,
}

impl InvariantChecker {
    fn remember_accepted_deadlines(&mut self, state: &StateView) {
        let is_accepted = |htlc: &&Htlc| {
            state.feature_level() >= 7
                && state.invoice(&htlc.hash).is_some_and(|invoice| invoice.state == InvoiceState::Accepted)
        };
        for htlc in self.htlcs.values().filter(is_accepted) {
            let deadline = self.accepted_deadlines.entry(htlc.key).or_default();
            *deadline = htlc.settle_deadline(state.cluster.settings().margin_blocks).max(*deadline);
        }
    }

    /// Compares the state before an entry with the state after it.
    pub fn check(&mut self, before: &StateView, after: &StateView) {
        self.events_have_no_gap(after);
        assert!(after.time_ms() >= before.time_ms(), "log time went backwards");
        numbers_have_no_gap(after);
        let all = after.htlcs();
        self.remember_accepted_deadlines(before);
        no_set_outlives_its_deadline(after, &all, &self.accepted_deadlines);
        self.verdicts_never_change(after, &all);
        self.htlcs = all.clone();
        let mut counts: BTreeMap<InvoiceState, u64> = BTreeMap::new();
        for invoice in &after.invoices(InvoiceOrder::Added) {
            *counts.entry(invoice.state).or_default() += 1;
            states_only_move_forward(before.invoice(&invoice.hash).as_ref(), invoice);
            amounts_add_up(after, invoice);
            one_verdict_per_set(after, &all, invoice);
            ends_are_honest(after, invoice);
            let was_decided = before.invoice(&invoice.hash).is_some_and(|invoice| invoice.state.is_decided());
            if invoice.state.is_decided() && !was_decided {
                self.decisions += 1;
                decided_only_through_an_open_gate(before, after, invoice);
            }
            self.attempts = self.attempts.max(u64::from(invoice.attempt));
        }
        let tombstones: u64 = after.invoice_counts().values().sum::<u64>() - counts.values().sum::<u64>();
        *counts.entry(InvoiceState::Canceled).or_default() += tombstones;
        counts.retain(|_, count| *count > 0);
        assert_eq!(after.invoice_counts(), counts);
        self.settled = counts.get(&InvoiceState::Settled).copied().unwrap_or(0);
        self.partial = counts.get(&InvoiceState::Partial).copied().unwrap_or(0);
    }

    fn verdicts_never_change(&mut self, after: &StateView, all: &BTreeMap<CircuitKey, Htlc>) {
        for htlc in self.htlcs.values() {
            let now = all.get(&htlc.key);
            match htlc.verdict {
                // An undecided HTLC may be failed and pruned within one entry: if its session has ended and the entry
                // has its final resolution, or if many blocks arrive at once.
                None => {
                    let is_over = !in_present_session(after, htlc) || is_long_expired(after, htlc);
                    assert!(now.is_some() || is_over, "undecided HTLC {} disappeared", htlc.key);
                }
                Some(Verdict::Settle) => assert_eq!(now.and_then(|now| now.verdict), htlc.verdict),
                Some(Verdict::Fail(_)) => assert!(now.is_none_or(|now| now.verdict == htlc.verdict)),
            }
        }
        for htlc in all.values() {
            let Some(verdict) = htlc.verdict else {
                assert!(!self.verdicts.contains_key(&htlc.key), "{} lost its decision", htlc.key);
                continue;
            };
            let former = *self.verdicts.entry(htlc.key).or_insert(verdict);
            let same_kind = (former == Verdict::Settle) == (verdict == Verdict::Settle);
            assert!(same_kind, "{}: {former:?}, then {verdict:?}", htlc.key);
        }
    }

    fn events_have_no_gap(&mut self, after: &StateView) {
        let new_events = after.events_after(self.events.len() as u64);
        self.events.extend(new_events);
        assert_eq!(self.events.len() as u64, after.receiving.event_sequence());
        let last = self.events.last();
        assert!(last.is_none_or(|event| event.sequence == self.events.len() as u64));
    }
}

/// Returns whether the HTLC expired more than six blocks ago, after which a decision to fail it may be pruned.
fn is_long_expired(state: &StateView, htlc: &Htlc) -> bool {
    reached(state, &htlc.key.node).is_some_and(|height| height > htlc.incoming_expiry + 6)
}

fn in_present_session(state: &StateView, htlc: &Htlc) -> bool {
    let front = state.cluster.front_node(&htlc.key.node);
    front.and_then(|front| front.session.as_ref()).is_some_and(|session| session.id == htlc.session)
}

fn numbers_have_no_gap(state: &StateView) {
    let counted = |order, number: fn(&Invoice) -> u64| {
        let numbers: Vec<u64> = state.invoices(order).iter().map(number).collect();
        assert_eq!(numbers, (1..=numbers.len() as u64).collect::<Vec<_>>(), "{order:?}");
    };
    counted(InvoiceOrder::Added, |invoice| invoice.add_index);
    counted(InvoiceOrder::Decided, |invoice| invoice.decision_index);
    counted(InvoiceOrder::Settled, |invoice| invoice.settle_index);
}

fn no_set_outlives_its_deadline(
    state: &StateView,
    all: &BTreeMap<CircuitKey, Htlc>,
    accepted: &BTreeMap<CircuitKey, BlockHeight>,
) {
    for htlc in all.values().filter(|htlc| htlc.verdict.is_none()) {
        let height = reached(state, &htlc.key.node);
        let deadline = htlc.settle_deadline(state.cluster.settings().margin_blocks);
        let deadline = deadline.max(accepted.get(&htlc.key).copied().unwrap_or(0));
        assert!(height.is_none_or(|height| height < deadline), "{} is undecided at {height:?}", htlc.key);
        let sets = state.receiving.sets_of(&htlc.hash).filter(|set| set.parts.contains(&htlc.key));
        assert_eq!(sets.count(), 1, "{} must be in exactly one set", htlc.key);
    }
}

/// Returns a lower bound for the block height that applies to a node's HTLCs.
fn reached(state: &StateView, node: &NodePubkey) -> Option<BlockHeight> {
    if state.feature_level() < 4 {
        return state.nodes().height_for(node);
    }
    let own = || Some(state.cluster.front_node(node).filter(|front| !front.height_flagged)?.tip?.height);
    plausible(state).min().max(own())
}

/// Returns the heights of the nodes whose reports are fresh and not flagged.
fn plausible(state: &StateView) -> impl Iterator<Item = BlockHeight> {
    let fresh = |tip: &Tip| tip.synced && state.time_ms() - tip.confirmed_at_ms <= HEIGHT_FRESH_MS;
    let nodes = state.cluster.front_nodes().filter(|front| !front.height_flagged);
    nodes.filter_map(|front| front.tip).filter(fresh).map(|tip| tip.height)
}

fn states_only_move_forward(before: Option<&Invoice>, now: &Invoice) {
    use InvoiceState::{Accepted, Canceled, Expired, Open, Partial, Settled, Settling};
    let former = before.map_or(Open, |invoice| invoice.state);
    let allowed = match former {
        Open | Accepted => true,
        Settling => matches!(now.state, Settling | Settled | Partial),
        Settled | Partial | Canceled | Expired => now.state == former,
    };
    assert!(allowed, "{former:?} → {:?}", now.state);
    if let Some(before) = before.filter(|before| before.state.is_decided()) {
        assert_eq!(before.set.as_ref().map(|set| &set.parts), now.set.as_ref().map(|set| &set.parts));
        assert_eq!(before.decision_index, now.decision_index);
    }
    assert!(now.preimage.is_none() || now.state.is_decided(), "preimage before the decision");
    assert_eq!(now.decision_index != 0, now.state.is_decided());
    assert_eq!(now.settle_index != 0, matches!(now.state, Settled | Partial));
    assert!(now.set.is_some() || !matches!(now.state, Accepted | Settling | Settled | Partial));
}

/// Returns the invoice's own set and its competing sets.
fn sets<'a>(state: &'a StateView, invoice: &'a Invoice) -> impl Iterator<Item = &'a HtlcSet> {
    invoice.set.iter().chain(state.receiving.sets_of(&invoice.hash).skip(usize::from(invoice.set.is_some())))
}

fn amounts_add_up(state: &StateView, invoice: &Invoice) {
    let may_compete = invoice.state == InvoiceState::Open && invoice.set.is_some();
    assert!(may_compete || sets(state, invoice).count() == invoice.set.iter().count());
    sets(state, invoice).for_each(|set| set_adds_up(state, invoice, set));
}

fn set_adds_up(state: &StateView, invoice: &Invoice, set: &HtlcSet) {
    let invoiced = u128::from(invoice.terms.amount_msat.0);
    let total = u128::from(set.total_msat.0);
    let base = if invoiced == 0 { total } else { invoiced };
    let parts = set.parts.iter().map(|key| state.htlc(key).expect("a set's parts are known"));
    let sum: u128 = parts.map(|htlc| u128::from(htlc.outgoing_amount_msat.0)).sum();
    assert_eq!(sum, u128::from(set.sum_msat.0));
    assert!(base > 0 && base <= total && total <= 2 * base && sum <= 2 * base && sum > 0);
    let complete = sum >= total;
    let is_open = invoice.state == InvoiceState::Open;
    // From level 9 on, a set of several parts waits while one of its channels is inactive.
    let may_wait = state.feature_level() >= 9 && set.parts.len() > 1 && !invoice.needs_preimage();
    assert!(complete != is_open || (complete && may_wait), "complete means accepted or decided");
}

/// Checks that either all or none of a set's HTLCs are settled, and that no HTLC outside the decided set is.
fn one_verdict_per_set(state: &StateView, all: &BTreeMap<CircuitKey, Htlc>, invoice: &Invoice) {
    let decided = invoice.state.is_decided();
    for htlc in all.values().filter(|htlc| htlc.hash == invoice.hash) {
        let in_set = sets(state, invoice).any(|set| set.parts.contains(&htlc.key));
        match htlc.verdict {
            Some(Verdict::Settle) => {
                assert!(in_set && decided, "{} is settled outside a decided set", htlc.key)
            }
            Some(Verdict::Fail(_)) => assert!(!in_set, "{} is failed but still in its set", htlc.key),
            None => assert!(in_set && !decided, "undecided HTLC {} is in no undecided set", htlc.key),
        }
    }
}

fn ends_are_honest(state: &StateView, invoice: &Invoice) {
    let Some(set) = invoice.set.as_ref().filter(|_| invoice.state.is_decided()) else { return };
    let is_settled = |end| matches!(end, FinalState::Settled | FinalState::OperatorSettled);
    let parts: Vec<_> = set.parts.iter().map(|key| state.htlc(key).expect("the record exists")).collect();
    let arrived = parts.iter().filter(|htlc| is_settled(htlc.final_state));
    let received: u64 = arrived.map(|htlc| htlc.outgoing_amount_msat.0).sum();
    assert_eq!(invoice.received_msat, Msat(received));
    let expected = if parts.iter().any(|htlc| !htlc.final_state.is_final()) {
        InvoiceState::Settling
    } else if parts.iter().all(|htlc| is_settled(htlc.final_state)) {
        InvoiceState::Settled
    } else {
        InvoiceState::Partial
    };
    assert_eq!(invoice.state, expected);
}

/// Checks the settlement preconditions from the stored records, independently of the state machine's own check.
fn decided_only_through_an_open_gate(before: &StateView, after: &StateView, invoice: &Invoice) {
    let former = before.invoice(&invoice.hash).map(|invoice| invoice.state);
    assert!(former.is_none_or(|state| matches!(state, InvoiceState::Open | InvoiceState::Accepted)));
    if after.feature_level() >= 7 && invoice.terms.kind == InvoiceKind::Hold {
        return;
    }
    let set = invoice.set.as_ref().expect("a decided invoice has a set");
    for key in &set.parts {
        let htlc = after.htlc(key).expect("the record exists");
        let front = after.cluster.front_node(&key.node).expect("the record exists");
        let session = front.session.as_ref().expect("the link has a session");
        let tip = front.tip.expect("a height is known");
        assert_eq!(htlc.session, session.id, "delivered in the current session");
        assert_eq!(session.confirmed_term, after.applied().term, "confirmed in this term");
        assert!(after.time_ms() - session.heard_at_ms <= SESSION_FRESH_MS, "the link reported recently");
        assert!(!htlc.gone && !htlc.on_chain);
        let age_ms = after.time_ms() - tip.confirmed_at_ms;
        let certain = tip.synced && age_ms <= HEIGHT_FRESH_MS && !front.height_flagged;
        let highest = if certain {
            after.nodes().height_for(&key.node).expect("a height is known").max(tip.height)
        } else {
            assert!(after.feature_level() >= 4, "below level 4, the height must be fresh");
            let guess = || {
                assert!(tip.synced, "the front node is synced");
                tip.height + u32::try_from(age_ms / 300_000).unwrap().max(6)
            };
            match (plausible(after).min(), plausible(after).count()) {
                (None, _) => guess(),
                (Some(lowest), 1) if tip.synced && tip.height > lowest => guess(),
                (Some(lowest), _) => lowest,
            }
        };
        assert!(
            highest < htlc.incoming_expiry - 22 - after.cluster.settings().margin_blocks,
            "decided too late"
        );
        assert!(set.parts.len() == 1 || !session.inactive_channels.contains(&key.chan_id));
    }
}
