//! Follows HTLCs to their resolution, and reconciles them with LND's channel list so that the counts cannot drift.

use super::limits::Usage;
use super::{Firewall, HtlcState, OpenChannel, Release, TrackedHtlc};
use crate::Channel;
use crate::counts::Counter;
use crate::score::ChannelTotals;
use mux_machine::types::NodePubkey;
use mux_proto::mux::v1::Forward;
use muxd_lightning::htlc::HtlcId;
use muxd_lightning::polling::idle_interval;
use std::collections::BTreeSet;
use std::time::Duration;

/// The interval between reconciliations.
const LIST_INTERVAL: Duration = Duration::from_secs(15);

/// The delay of the next reconciliation after LND made a payment of its own.
const LIST_SOON: Duration = Duration::from_secs(1);

/// The maximum number of resolutions that are remembered while LND does not list its channels.
const RESOLVED_MAX: usize = 100_000;

/// The maximum number of forwards that wait to be written to the history.
const UNWRITTEN_MAX: usize = 50_000;

/// The number of peers above which those without a channel are forgotten at once.
const PEERS_MAX: usize = 10_000;

/// How an HTLC was resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The HTLC was settled.
    Settled,
    /// A later hop failed the HTLC.
    Failed,
    /// LND failed the HTLC without forwarding it, which is not the outgoing peer's fault.
    FailedLocally,
}

/// LND's report that an incoming HTLC was resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Resolved {
    /// The incoming HTLC.
    pub id: HtlcId,
    /// The outgoing HTLC, or zeros if LND does not report it.
    pub outgoing: HtlcId,
    /// The result.
    pub outcome: Outcome,
}

impl Firewall {
    /// Counts an HTLC for the virtual node. A replay counts once.
    pub fn count_receiving(&mut self, now: Duration, id: HtlcId, incoming_msat: u64) {
        let Some(channel) = self.channels.get(&id.chan_id) else { return };
        if !self.htlcs.contains_key(&id) && !self.resolved.contains_key(&id) {
            let htlc = TrackedHtlc {
                state: HtlcState::Receiving,
                incoming_peer: channel.listed.peer,
                outgoing_peer: None,
                incoming_msat,
                outgoing_msat: 0,
                since: now,
                is_adopted: false,
                stranded_at: None,
            };
            self.track(id, htlc);
        }
    }

    /// Handles a resolution. LND reports most HTLCs twice, and the first report counts.
    pub fn resolve(&mut self, now: Duration, event: Resolved) {
        self.unlisted.remove(&event.id);
        self.has_new_events = true;
        if !self.channels.contains_key(&event.id.chan_id) && !self.htlcs.contains_key(&event.id) {
            // LND's own payment creates inbound liquidity, but the event does not have the amount.
            if event.outcome == Outcome::Settled
                && self.rules.reserved_liquidity_percent > 0
                && self.is_enforcing()
            {
                self.listed_at = self.listed_at.min(Some((now + LIST_SOON).saturating_sub(LIST_INTERVAL)));
            }
            return;
        }
        if self.resolved.len() >= RESOLVED_MAX {
            self.resolved.pop_first();
        }
        self.resolved.insert(event.id, now);
        let Some(htlc) = self.untrack(event.id) else { return };
        if event.outcome == Outcome::Settled {
            self.move_liquidity(&htlc, event);
        }
        let counter = if event.outcome == Outcome::Settled { Counter::Settled } else { Counter::Failed };
        match htlc.state {
            HtlcState::Receiving => {
                self.peers.entry(htlc.incoming_peer).or_default().receiving.add(now, counter, 1)
            }
            HtlcState::Queued(_) => {}
            HtlcState::Forwarded | HtlcState::Observed => self.record_forward(now, &htlc, event),
        }
        for scope in htlc.scopes() {
            self.drain(now, scope);
        }
    }

    /// Keeps the base of the liquidity reserve current between channel lists.
    fn move_liquidity(&mut self, htlc: &TrackedHtlc, event: Resolved) {
        if let Some(OpenChannel { listed, .. }) = self.channels.get_mut(&event.id.chan_id) {
            listed.balance_msat = listed.balance_msat.saturating_sub(htlc.incoming_msat);
        }
        if let Some(OpenChannel { listed, .. }) = self.channels.get_mut(&event.outgoing.chan_id) {
            listed.balance_msat = listed.balance_msat.saturating_add(htlc.outgoing_msat);
        }
    }

    fn record_forward(&mut self, now: Duration, htlc: &TrackedHtlc, event: Resolved) {
        let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let settled = event.outcome == Outcome::Settled;
        *if settled { &mut self.totals.settled } else { &mut self.totals.failed } += 1;
        self.last_resolved_ns = nanos(now).max(self.last_resolved_ns.saturating_add(1));
        let bytes = |peer: NodePubkey| peer.0.to_vec().into();
        let forward = Forward {
            incoming_peer: bytes(htlc.incoming_peer),
            incoming_chan_id: event.id.chan_id,
            incoming_htlc_id: event.id.htlc_id,
            incoming_amount_msat: htlc.incoming_msat,
            outgoing_peer: htlc.outgoing_peer.map(bytes).unwrap_or_default(),
            outgoing_chan_id: event.outgoing.chan_id,
            outgoing_htlc_id: event.outgoing.htlc_id,
            outgoing_amount_msat: htlc.outgoing_msat,
            settled,
            failed_locally: event.outcome == Outcome::FailedLocally,
            added_at_ns: nanos(htlc.since),
            hold_ns: nanos(htlc.hold(now)),
            resolved_at_ns: self.last_resolved_ns,
            ..Forward::default()
        };
        self.count_forward(&forward);
        // Forwards to invented scids are free to send, and would push real ones out of the history.
        if htlc.outgoing_peer.is_some() && !htlc.is_adopted && self.history.len() < UNWRITTEN_MAX {
            self.history.push(forward);
        }
    }

    /// Adds a resolved forward to its peers' counts and scores. Also restores them from the history, in any order.
    pub fn count_forward(&mut self, forward: &Forward) {
        let at = Duration::from_nanos(forward.resolved_at_ns);
        let counter = if forward.settled { Counter::Settled } else { Counter::Failed };
        if let Ok(peer) = NodePubkey::try_from(&*forward.incoming_peer) {
            self.peers.entry(peer).or_default().incoming.add(at, counter, 1);
        }
        if let Ok(peer) = NodePubkey::try_from(&*forward.outgoing_peer)
            && !forward.failed_locally
        {
            let hold = Duration::from_nanos(forward.hold_ns);
            let peer = self.peers.entry(peer).or_default();
            peer.outgoing.add(at, counter, 1);
            peer.outgoing.add(at, Counter::HoldMs, u32::try_from(hold.as_millis()).unwrap_or(u32::MAX));
            peer.record.add(at, Some(forward.settled), hold);
        }
    }

    /// Asks for a new channel list, because a channel changed or events may have been missed.
    pub const fn request_list(&mut self) {
        self.listed_at = None;
    }

    /// Returns whether the caller should list LND's channels.
    #[must_use]
    pub fn needs_list(&self, now: Duration) -> bool {
        let is_idle = !self.has_new_events && self.htlcs.is_empty() && self.unlisted.is_empty();
        let interval = idle_interval(LIST_INTERVAL, if is_idle { self.channels.len() } else { 0 });
        self.listed_at.is_none_or(|at| now >= at + interval)
    }

    /// Returns whether the last channel list showed this channel as active.
    #[must_use]
    pub fn is_active(&self, chan_id: u64) -> bool {
        self.channels.get(&chan_id).is_some_and(|channel| channel.listed.is_active)
    }

    /// Records that a channel list was requested. A later [`Self::request_list`] asks for another one.
    pub const fn list_requested(&mut self, now: Duration) {
        self.listed_at = Some(now);
        self.has_new_events = false;
    }

    /// Reconciles the firewall with a channel list that was requested at `asked_at`.
    pub fn listed(&mut self, now: Duration, asked_at: Duration, channels: Vec<Channel>) {
        self.scids.clear();
        self.peers.values_mut().for_each(|peer| peer.channels = ChannelTotals::default());
        let mut pending = BTreeSet::new();
        for channel in &channels {
            self.scids.extend(channel.aliases.iter().chain([&channel.id]).map(|scid| (*scid, channel.peer)));
            self.peers.entry(channel.peer).or_default().channels.add(channel);
            pending.extend(
                channel.incoming.iter().map(|htlc| HtlcId { chan_id: channel.id, htlc_id: htlc.htlc_id }),
            );
        }
        self.resolved.retain(|id, at| *at >= asked_at || pending.contains(id));
        // A forward whose incoming channel is closing still occupies its outgoing channel.
        pending.extend(channels.iter().flat_map(|channel| &channel.carries));
        let gone = self.htlcs.iter().filter(|(id, htlc)| htlc.since < asked_at && !pending.contains(id));
        for id in gone.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.totals.reconciled += 1;
            if self.untrack(id).is_some_and(|htlc| matches!(htlc.state, HtlcState::Queued(_))) {
                self.releases.push(Release { id, is_allowed: false });
            }
        }
        self.channels.clear();
        for mut listed in channels {
            self.adopt_forwards(now, &mut listed);
            self.channels.insert(listed.id, OpenChannel { listed, usage: Usage::default() });
        }
        self.mark_stranded(now);
        let is_crowded = self.peers.len() > PEERS_MAX;
        self.peers.retain(|_, peer| {
            let is_idle =
                [&peer.incoming, &peer.outgoing, &peer.receiving].iter().all(|counts| counts.is_idle(now));
            peer.channels.channels > 0 || !(is_crowded || is_idle && peer.record.aged(now).is_negligible())
        });
        self.recount(now);
        self.decide_unlisted(now, asked_at);
    }

    /// Finds the forwards from offline peers that no longer have an outgoing HTLC.
    fn mark_stranded(&mut self, now: Duration) {
        let carried: BTreeSet<_> =
            self.channels.values_mut().flat_map(|one| std::mem::take(&mut one.listed.carries)).collect();
        for (id, htlc) in &mut self.htlcs {
            let is_offline = self.channels.get(&id.chan_id).is_some_and(|channel| !channel.listed.is_active);
            let is_forwarded = matches!(htlc.state, HtlcState::Forwarded | HtlcState::Observed);
            if carried.contains(id) {
                htlc.stranded_at = None;
            } else if is_offline && is_forwarded {
                htlc.stranded_at.get_or_insert(now);
            }
        }
    }

    /// Starts counting the channel's forwards that the firewall did not see, such as those from before a restart.
    fn adopt_forwards(&mut self, now: Duration, channel: &mut Channel) {
        for found in std::mem::take(&mut channel.incoming).into_iter().filter(|htlc| htlc.forwarded_to != 0) {
            let id = HtlcId { chan_id: channel.id, htlc_id: found.htlc_id };
            let is_known = self.htlcs.get(&id).is_some_and(|htlc| htlc.state != HtlcState::Receiving);
            if !is_known && !self.resolved.contains_key(&id) {
                self.totals.reconciled += 1;
                let htlc = TrackedHtlc {
                    state: HtlcState::Forwarded,
                    incoming_peer: channel.peer,
                    outgoing_peer: self.scids.get(&found.forwarded_to).copied(),
                    incoming_msat: found.amount_msat,
                    outgoing_msat: found.amount_msat,
                    since: now,
                    is_adopted: true,
                    stranded_at: None,
                };
                self.htlcs.insert(id, htlc);
            }
        }
    }
}
