//! The state of one LND's firewall, and its decision on each forward.
//!
//! * `limits` checks a forward against the rules, and tracks what each scope and channel uses.
//! * `queues` releases and expires queued forwards.
//! * `unlisted` holds forwards over channels that the last channel list lacks.
//! * `tracking` follows HTLCs to their resolution, and reconciles them with LND's channel list.
//! * `acceptance` decides on new channels.
//! * `report` builds the status for the API.
//!
//! Every table is keyed by a channel, peer or HTLC that LND has reported, or by a rule. An scid that a payer invents
//! therefore uses no memory.

mod acceptance;
mod limits;
mod queues;
mod report;
#[cfg(test)]
mod tests;
mod tracking;
mod unlisted;

pub use acceptance::ChannelRefusal;
pub use limits::Cause;
pub use tracking::{Outcome, Resolved};

use crate::Channel;
use crate::counts::{Counter, RecentCounts};
use crate::rules::{Rules, Scope};
use crate::score::{ChannelTotals, ForwardRecord};
use limits::{Limiter, Usage, Violation};
use mux_machine::types::{BlockHeight, NodePubkey};
use mux_proto::mux::v1::Forward;
use muxd_lightning::htlc::HtlcId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A new forward. The outgoing fields are the payer's unchecked claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardRequest {
    /// The incoming HTLC.
    pub id: HtlcId,
    /// The amount of the incoming HTLC.
    pub incoming_msat: u64,
    /// The amount to forward.
    pub outgoing_msat: u64,
    /// The outgoing channel that the onion names.
    pub outgoing_scid: u64,
    /// The outgoing peer, if the onion names one instead of a channel.
    pub outgoing_node: Option<NodePubkey>,
}

/// The firewall's decision on a forward.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Resume the HTLC.
    Forward,
    /// Hold the HTLC until the firewall returns a [`Release`] for it.
    Queue,
    /// Fail the HTLC back.
    Refuse,
}

/// The end of a forward's time in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Release {
    /// The incoming HTLC.
    pub id: HtlcId,
    /// Whether to resume the HTLC. Otherwise it must be failed back.
    pub is_allowed: bool,
}

/// What the firewall did with a forward that broke a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// It failed the forward back.
    Rejected,
    /// It queued the forward.
    Queued,
    /// It only observed the forward.
    WouldReject,
}

/// The counts since the firewall started, for metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The forwards that were resumed.
    pub forwarded: u64,
    /// The resumed forwards that were settled.
    pub settled: u64,
    /// The resumed forwards that failed.
    pub failed: u64,
    /// The forwards that broke a rule, by the rule that decided.
    pub limited: BTreeMap<(Action, Cause), u64>,
    /// The HTLCs that only the channel list showed to be pending or resolved.
    pub reconciled: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HtlcState {
    /// An HTLC for the virtual node. It counts towards no limit.
    Receiving,
    /// A forward that waits in the queue of this scope.
    Queued(Scope),
    Forwarded,
    /// A forward that only passed because the firewall was observing. It counts towards no limit, so that the following
    /// forwards get the decisions that enforcing would give them.
    Observed,
}

#[derive(Clone, Copy, Debug)]
struct TrackedHtlc {
    state: HtlcState,
    incoming_peer: NodePubkey,
    /// `None` if LND has no channel to the next hop.
    outgoing_peer: Option<NodePubkey>,
    incoming_msat: u64,
    outgoing_msat: u64,
    /// The time at which the HTLC was queued or forwarded, or first seen.
    since: Duration,
    /// Whether the HTLC was found in the channel list, so that its start and exact amounts are unknown.
    is_adopted: bool,
    /// When the outgoing HTLC was found to be resolved while the incoming peer was offline. LND reports a resolution
    /// only once that peer is back, and the outgoing peer must not be charged for the wait.
    stranded_at: Option<Duration>,
}

#[derive(Debug)]
struct OpenChannel {
    listed: Channel,
    /// The forwarded and queued HTLCs that came in over this channel.
    usage: Usage,
}

#[derive(Debug, Default)]
struct Peer {
    channels: ChannelTotals,
    incoming: RecentCounts,
    outgoing: RecentCounts,
    receiving: RecentCounts,
    record: ForwardRecord,
}

/// The firewall of one LND. Each `now` is a Unix time that never decreases.
#[derive(Debug, Default)]
pub struct Firewall {
    rules: Rules,
    /// Whether LND refuses to report resolutions. The counts then lag, and enforcing would refuse honest forwards.
    lacks_events: bool,
    height: BlockHeight,
    channels: BTreeMap<u64, OpenChannel>,
    /// The peer of each scid and alias.
    scids: BTreeMap<u64, NodePubkey>,
    peers: BTreeMap<NodePubkey, Peer>,
    htlcs: BTreeMap<HtlcId, TrackedHtlc>,
    /// When each recent HTLC was resolved. A channel list may still show it, and must not bring it back.
    resolved: BTreeMap<HtlcId, Duration>,
    /// The usage of each peer or pair to which a limit applies.
    limiters: BTreeMap<Scope, Limiter>,
    /// The scopes whose queues may have forwards.
    queueing: BTreeSet<Scope>,
    /// The forwards that wait for a channel list, and when each arrived.
    unlisted: BTreeMap<HtlcId, (ForwardRequest, Duration)>,
    rule_counts: BTreeMap<(Option<Scope>, Cause), RecentCounts>,
    totals: Totals,
    /// When LND last listed its channels. `None` if a new list is needed at once.
    listed_at: Option<Duration>,
    /// Whether an HTLC was resolved since then.
    has_new_events: bool,
    last_resolved_ns: u64,
    releases: Vec<Release>,
    history: Vec<Forward>,
}

impl Firewall {
    /// Returns the current rules.
    #[must_use]
    pub const fn rules(&self) -> &Rules {
        &self.rules
    }

    /// Returns the counts since the start.
    #[must_use]
    pub const fn totals(&self) -> &Totals {
        &self.totals
    }

    /// Returns whether the firewall refuses and queues forwards, rather than only observing them.
    #[must_use]
    pub const fn is_enforcing(&self) -> bool {
        self.rules.enforce && !self.lacks_events
    }

    /// Returns whether LND refuses to report resolutions.
    #[must_use]
    pub const fn lacks_events(&self) -> bool {
        self.lacks_events
    }

    /// Replaces the rules. They also apply to the queued forwards, and count those that are pending.
    pub fn set_rules(&mut self, now: Duration, rules: Rules) {
        self.rules = rules;
        let limits = &self.rules.limits;
        self.rule_counts.retain(|(scope, _), _| scope.is_none_or(|scope| limits.contains_key(&scope)));
        self.recount(now);
    }

    /// Sets whether LND refuses to report resolutions. While it does, the firewall only observes.
    pub fn set_lacks_events(&mut self, now: Duration, lacks_events: bool) {
        if std::mem::replace(&mut self.lacks_events, lacks_events) != lacks_events {
            // Forwards whose resolution was missed would count against the limits until the next regular list.
            self.request_list();
            self.recount(now);
        }
    }

    /// Records the block height, from which channel ages are calculated.
    pub const fn set_height(&mut self, height: BlockHeight) {
        self.height = height;
    }

    /// Returns the queued forwards that were released since the last call.
    pub fn take_releases(&mut self) -> Vec<Release> {
        std::mem::take(&mut self.releases)
    }

    /// Returns the forwards that were resolved since the last call.
    pub fn take_history(&mut self) -> Vec<Forward> {
        std::mem::take(&mut self.history)
    }

    /// Decides on a forward. Never call this for an HTLC that LND may have forwarded before, because failing it is
    /// unsafe.
    pub fn decide(&mut self, now: Duration, request: ForwardRequest) -> Decision {
        self.decide_with(now, request, false)
    }

    /// `is_list_newer` is whether the last channel list was requested after the forward arrived.
    fn decide_with(&mut self, now: Duration, request: ForwardRequest, is_list_newer: bool) -> Decision {
        let id = request.id;
        self.untrack(id);
        let Some(channel) = self.channels.get(&id.chan_id) else {
            // The channel has just opened. The next list shows its peer, and this forward.
            self.request_list();
            return if self.is_enforcing() { self.await_list(now, request) } else { Decision::Forward };
        };
        let is_peer = |node: &NodePubkey| self.peers.get(node).is_some_and(|peer| peer.channels.channels > 0);
        let mut htlc = TrackedHtlc {
            state: HtlcState::Forwarded,
            incoming_peer: channel.listed.peer,
            outgoing_peer: request
                .outgoing_node
                .filter(is_peer)
                .or_else(|| self.scids.get(&request.outgoing_scid).copied()),
            incoming_msat: request.incoming_msat,
            outgoing_msat: request.outgoing_msat,
            since: now,
            is_adopted: false,
            stranded_at: None,
        };
        let mut violations = self.violations(now, id, &htlc, true);
        // Without events, resolved forwards count as pending until the next channel list.
        violations.retain(|one| {
            !self.lacks_events
                || matches!(one.cause, Cause::Block | Cause::MaxHtlcAmount | Cause::MaxHourlyRate)
        });
        let may_pass = violations.iter().all(|one| one.queue.is_some());
        if may_pass && htlc.outgoing_peer.is_none() && self.has_outgoing_limits() {
            if self.is_enforcing() && !is_list_newer {
                return self.await_list(now, request);
            }
            // A peer could make the channel usable before the node gets the resume.
            violations.push(Violation::of_setting(Cause::UnknownChannel));
        }
        if violations.is_empty() {
            self.forward(now, id, htlc);
            return Decision::Forward;
        }
        if self.is_enforcing() {
            return self.queue_or_reject(now, id, htlc, &violations);
        }
        self.count_violations(now, &htlc, Action::WouldReject, &violations);
        htlc.state = HtlcState::Observed;
        self.totals.forwarded += 1;
        self.track(id, htlc);
        Decision::Forward
    }

    fn forward(&mut self, now: Duration, id: HtlcId, htlc: TrackedHtlc) {
        self.totals.forwarded += 1;
        self.track(id, TrackedHtlc { state: HtlcState::Forwarded, since: now, ..htlc });
        self.take_tokens(now, &htlc);
    }

    /// Counts a forward that was or would have been rejected: once for its peers, and once for each rule.
    fn count_violations(
        &mut self,
        now: Duration,
        htlc: &TrackedHtlc,
        action: Action,
        violations: &[Violation],
    ) {
        let counter = if action == Action::Rejected { Counter::Rejected } else { Counter::WouldReject };
        for Violation { rule, cause, .. } in violations {
            self.rule_counts.entry((*rule, *cause)).or_default().add(now, counter, 1);
        }
        if let Some(first) = violations.first() {
            *self.totals.limited.entry((action, first.cause)).or_default() += 1;
        }
        self.peers.entry(htlc.incoming_peer).or_default().incoming.add(now, counter, 1);
        if let Some(peer) = htlc.outgoing_peer {
            self.peers.entry(peer).or_default().outgoing.add(now, counter, 1);
        }
    }
}
