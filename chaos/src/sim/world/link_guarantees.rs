//! Checks these guarantees by observing the replicas' states and their responses to LND:
//!
//! * An HTLC set is decided only while the links of all its HTLCs are up.
//! * A replica fails an HTLC for the virtual node only after it has applied everything that was acknowledged before it
//!   opened the stream.
//! * A valid HTLC is failed only after the Raft log has recorded that decision.

use super::ghost_htlcs::{GhostHtlcs, is_over};
use super::{backends::BackendFaults, environment::Environment, settlements::SettlementChecker};
use crate::sim::{coverage::Condition, lnd::FORWARD_CHANNEL, net::SentFail};
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::State;
use mux_raft::machine::level::SINCE;
use mux_raft::machine::model::{Event, EventKind, FailReason, FrontNode, SESSION_FRESH_MS, Verdict};
use mux_raft::replica::Replica;
use mux_raft::types::{CircuitKey, LogIndex, LogTimeMs, NodePubkey, PaymentHash, SessionId};
use muxd_lightning::keys::is_virtual_scid;
use std::time::Duration;

/// The minimum delay before failing an HTLC because of a temporary cluster problem. LND payers retry immediately.
const TROUBLE_TOLD_AFTER: Duration = Duration::from_secs(5);

/// The links in a replica's state at the previous check.
#[derive(Clone, Debug, Default)]
pub(super) struct LinksSnapshot {
    applied: LogIndex,
    term: u64,
    links: Vec<ObservedLink>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ObservedLink {
    node: NodePubkey,
    /// The ID of the latest session. Session IDs only increase.
    last_session: SessionId,
    session: Option<ObservedSession>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ObservedSession {
    confirmed_term: u64,
    heard_at_ms: LogTimeMs,
}

impl ObservedLink {
    fn of(front: &FrontNode) -> Self {
        let session = front.session.as_ref().map(|session| ObservedSession {
            confirmed_term: session.confirmed_term,
            heard_at_ms: session.heard_at_ms,
        });
        Self { node: front.node, last_session: front.last_session, session }
    }
}

impl LinksSnapshot {
    pub(super) const fn applied(&self) -> LogIndex {
        self.applied
    }

    fn update(&mut self, state: &State) {
        let applied = state.applied();
        if applied.index == self.applied {
            return;
        }
        (self.applied, self.term) = (applied.index, applied.term);
        self.links.clear();
        self.links.extend(state.cluster.all_front_nodes().map(ObservedLink::of));
    }

    /// Returns why a node's link did not permit a decision at this log time. Only problems that existed both before and
    /// after the decision are reported. Session IDs and log time only increase, so such a problem also existed during
    /// the decision.
    fn link_problem(&self, after: &Self, node: NodePubkey, time_ms: LogTimeMs) -> Option<&'static str> {
        let link = self.links.iter().find(|link| link.node == node)?;
        if self.applied == 0 || !after.links.contains(link) {
            return None;
        }
        match link.session {
            None => Some("down"),
            Some(session) if time_ms.saturating_sub(session.heard_at_ms) > SESSION_FRESH_MS => {
                Some("stale (no recent report)")
            }
            Some(session) if self.term == after.term && session.confirmed_term != after.term => {
                Some("not confirmed in the leader's term")
            }
            Some(_) => None,
        }
    }

    fn is_down(&self, node: NodePubkey) -> bool {
        self.links.iter().any(|link| link.node == node && link.session.is_none())
    }
}

/// The violations and coverage conditions found by checking the settlement preconditions.
#[derive(Debug, Default)]
pub(super) struct SettlementCheckFindings {
    pub(super) wrong: Vec<String>,
    pub(super) met: Vec<Condition>,
}

/// Checks the links of HTLC sets that were completed or decided, and updates `links` to this state.
pub(super) fn check_preconditions(
    links: &mut LinksSnapshot,
    state: &State,
    new_events: &[Event],
) -> SettlementCheckFindings {
    let mut gates = SettlementCheckFindings::default();
    let concerns =
        |event: &Event| matches!(event.kind, EventKind::Accepted { .. } | EventKind::Settling { .. });
    if !new_events.iter().any(concerns) {
        links.update(state);
        return gates;
    }
    let before = links.clone();
    links.update(state);
    let decided = |hash: &PaymentHash| {
        let settles = |event: &Event| event.hash == *hash && matches!(event.kind, EventKind::Settling { .. });
        new_events.iter().any(settles)
    };
    for event in new_events.iter().filter(|event| concerns(event)) {
        let set = state.receiving.invoice(&event.hash).and_then(|invoice| invoice.set.as_ref());
        let parts = || set.iter().flat_map(|set| &set.parts);
        if matches!(event.kind, EventKind::Accepted { .. }) {
            let waits = !decided(&event.hash) && parts().any(|key: &CircuitKey| links.is_down(key.node));
            gates.met.extend(waits.then_some(Condition::WaitedForLink));
            continue;
        }
        // Skip hold invoices, which may be settled even while their links are down. Only they store a plaintext
        // preimage, which matches the payment hash; a preimage supplied at invoice creation is stored encrypted.
        let preimage = state.receiving.invoice(&event.hash).and_then(|invoice| invoice.preimage.as_ref());
        if state.feature_level() >= SINCE.commitments
            && preimage.is_some_and(|one| one.payment_hash() == event.hash)
        {
            continue;
        }
        let wrong = parts().find_map(|key| Some((key, before.link_problem(links, key.node, event.time_ms)?)));
        if let Some((key, what)) = wrong {
            let (hash, node) = (event.hash, key.node.short());
            gates.wrong.push(format!("invoice {hash} was decided while the link of {node} was {what}"));
        }
    }
    gates
}

/// Returns whether the Raft log can hold a decision for an HTLC with this outgoing scid, or with an unknown one. It has
/// none for a forward, so a replica that is behind may fail a forward that LND replays after resolving it.
fn may_have_decision(outgoing_scid: Option<u64>) -> bool {
    outgoing_scid.is_none_or(is_virtual_scid)
}

/// Checks that every replica that sent a preimage has applied the settle decision.
pub(super) fn check_sent_settles(env: &Environment, settlements: &mut SettlementChecker) {
    for sent in env.network.take_settles() {
        let by = env.replica_at(sent.by);
        let (id, applied) = match by.and_then(|host| Some((host.id(), host.replica()?))) {
            Some((id, seen)) => (id.to_string(), seen.read(|state| state.receiving.event_sequence())),
            // The state of a replica that just crashed is unknown, so only require that some replica applied the
            // decision.
            None => ("(crashed)".into(), u64::MAX),
        };
        if let Some(wrong) = settlements.record_sent(sent.hash, applied) {
            env.violated(format!("replica {id} settled HTLCs of {} {wrong}", sent.hash));
        }
    }
}

/// Checks the HTLCs that replicas failed. A replica must first apply everything that was acknowledged before it
/// opened the stream, or it could miss a decision for the HTLC.
pub(super) fn check_sent_fails(env: &Environment, ghosts: &mut GhostHtlcs) {
    for sent in env.network.take_fails() {
        let buried = ghosts.ghost_failed_too_early(env, &sent);
        let by = env.replica_at(sent.by);
        // Skip a replica that has just crashed.
        let Some((id, seen)) = by.and_then(|host| Some((host.id(), host.replica()?))) else { continue };
        let applied = seen.applied_index();
        let known = env.proposed.acknowledged_before(sent.opened);
        let (chan_id, htlc_id) = sent.htlc;
        let entry = env.lnd_at(sent.at).and_then(|lnd| lnd.running()?.htlc(chan_id, htlc_id));
        if applied < known && may_have_decision(entry.map(|entry| entry.outgoing_requested_chan_id)) {
            let opened = sent.opened;
            env.violated(format!(
                "replica {id} failed an HTLC with applied index {applied}, but entry {known} was acknowledged before \
                 it opened the stream at {opened}"
            ));
        }
        let wrong = failed_without_verdict(env, &sent, &seen.replica);
        for text in wrong.into_iter().chain(buried) {
            env.violated(format!("replica {id} {text}"));
        }
    }
}

/// Returns a violation if a replica failed an HTLC without a fail decision in its state, or too early for a
/// temporary failure. An HTLC that is absent from the state counts only if it is unresolved and from a valid
/// payment, because invalid onions are rejected without state and final HTLCs may be forgotten.
fn failed_without_verdict(env: &Environment, sent: &SentFail, replica: &Replica) -> Option<String> {
    let lnd = env.lnd_at(sent.at)?;
    let (chan_id, htlc_id) = sent.htlc;
    let key = CircuitKey { node: lnd.node(), chan_id, htlc_id };
    let verdict = replica.state().read(|state| state.receiving.htlc(&key).map(|htlc| htlc.verdict));
    // LND replays some resolved HTLCs, and a response to those has no effect.
    let entry = || lnd.running()?.htlc(chan_id, htlc_id).filter(|entry| !is_over(entry));
    if let (Some(Some(Verdict::Fail(FailReason::Temporary { cause }))), Some(waited)) = (verdict, sent.waited)
        && waited < TROUBLE_TOLD_AFTER
        && entry().is_some()
    {
        let waited_ms = waited.as_millis();
        return Some(format!(
            "failed HTLC {key} for {cause:?} after only {waited_ms} ms, which lets the payer retry too quickly"
        ));
    }
    let wrong = match verdict {
        Some(Some(Verdict::Fail(_))) => false,
        Some(_) => true,
        None => entry().is_some_and(|entry| env.payments.ledger().expects_settle(&entry.payment_hash)),
    };
    wrong.then(|| format!("failed HTLC {key} although the decision in its state is {verdict:?}"))
}

/// Checks that forwarded HTLCs are resumed, with or without a leader.
pub(super) fn check_sent_resumes(env: &Environment, backends: &BackendFaults) {
    for (host, (chan_id, htlc_id)) in env.network.take_overdue_forwards() {
        // The simulated nodes share their channel ids, so another node may have an unrelated HTLC with this key.
        let nodes = env.lnds.iter().enumerate().filter(|(_, lnd)| lnd.is_at(host));
        let entries = nodes.filter_map(|(at, lnd)| Some((at, lnd.running()?.htlc(chan_id, htlc_id)?)));
        let mut forwards = entries.filter(|(_, entry)| {
            entry.outgoing_requested_chan_id == FORWARD_CHANNEL && entry.r#final.is_none()
        });
        // A delay is not a violation if the HTLC was replayed (it may be resolved already), if its channel is
        // closing (`ListChannels` omits it), or if the replica may still be waiting for `ListChannels`.
        let is_overdue = forwards.any(|(at, entry)| {
            entry.offers == 1 && entry.closing_unix_ms == 0 && !backends.may_wait_for_list(at, env.now)
        });
        if !is_overdue {
            continue;
        }
        env.violated(format!("a forwarded HTLC was not resumed in time: chan {chan_id} htlc {htlc_id}"));
    }
    let passed = env.network.take_resumes().len();
    if passed > 0 && env.leader().is_none() {
        env.coverage.met(Condition::ForwardedWithoutLeader);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodePubkey = NodePubkey([2; 33]);
    const OTHER: NodePubkey = NodePubkey([3; 33]);

    fn links(term: u64, last_session: SessionId, session: Option<(u64, LogTimeMs)>) -> LinksSnapshot {
        let session =
            session.map(|(confirmed_term, heard_at_ms)| ObservedSession { confirmed_term, heard_at_ms });
        LinksSnapshot { applied: 9, term, links: vec![ObservedLink { node: NODE, last_session, session }] }
    }

    #[test]
    fn only_forwards_are_exempt_from_the_read_barrier() {
        assert!(!may_have_decision(Some(FORWARD_CHANNEL)));
        assert!(may_have_decision(Some(9_000_000 << 40)));
        assert!(may_have_decision(None));
    }

    #[test]
    fn a_link_that_is_not_live_before_and_after_a_decision_is_reported() {
        let live = Some((4, 10_000));
        for (before, after, time_ms, wrong) in [
            (links(4, 7, live), links(4, 7, live), 13_000, false),
            (links(4, 7, live), links(4, 7, live), 13_001, true),
            (links(4, 7, None), links(4, 7, None), 13_000, true),
            // The link was up, or may have been, at some time between the two snapshots.
            (links(4, 7, None), links(4, 8, None), 13_000, false),
            (links(4, 7, None), links(4, 8, live), 13_000, false),
            (links(4, 7, live), links(4, 7, None), 13_000, false),
            // The decision is in term 5, but the session was last confirmed in term 4.
            (links(5, 7, live), links(5, 7, live), 11_000, true),
            (links(4, 7, live), links(5, 7, live), 11_000, false),
        ] {
            let found = before.link_problem(&after, NODE, time_ms);
            assert_eq!(found.is_some(), wrong, "{before:?} {after:?} at {time_ms}: {found:?}");
            assert_eq!(before.link_problem(&after, OTHER, time_ms), None, "an unknown node is not checked");
        }
        let unknown = LinksSnapshot { applied: 0, ..links(4, 7, None) };
        assert_eq!(
            unknown.link_problem(&links(4, 7, None), NODE, 13_000),
            None,
            "a newly started replica is not checked"
        );
    }
}
