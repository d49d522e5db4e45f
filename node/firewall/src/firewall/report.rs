//! The firewall's status for the API.

use super::{Firewall, HtlcState, TrackedHtlc};
use crate::Channel;
use crate::counts::RecentCounts;
use crate::peer_list::slot_usage;
use crate::score::{ForwardRecord, score};
use crate::text::state_name;
use mux_machine::types::NodePubkey;
use mux_proto::mux::v1::{
    ChannelSlots, FirewallPeer, FirewallStatus, HtlcTraffic, ListChannelSlotsResponse, RuleCounts, SlotHolder,
};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of channels in [`Firewall::channel_slots`].
const CHANNELS_SHOWN: usize = 6;

impl Firewall {
    /// Returns the pending and queued forwards, and the pending HTLCs for the virtual node, without any counts.
    #[must_use]
    pub fn pending(&self) -> (HtlcTraffic, HtlcTraffic) {
        let (mut forwards, mut receiving) = (HtlcTraffic::default(), HtlcTraffic::default());
        for htlc in self.htlcs.values() {
            add_htlc(if htlc.state == HtlcState::Receiving { &mut receiving } else { &mut forwards }, htlc);
        }
        (forwards, receiving)
    }

    /// Returns the status. The caller adds the revision, the warnings and the peers' aliases.
    #[must_use]
    pub fn status(&self, now: Duration, with_peers: bool) -> FirewallStatus {
        let (mut forwards, mut receiving) = self.pending();
        for peer in self.peers.values() {
            add_counts(&mut forwards, now, &peer.incoming);
            add_counts(&mut receiving, now, &peer.receiving);
        }
        let recent = self.rule_counts.iter().filter(|(_, counts)| !counts.is_idle(now));
        let rules = recent.map(|((scope, cause), counts)| {
            let mut rule =
                RuleCounts { scope: scope.map(Into::into), rule: cause.name().into(), ..Default::default() };
            counts.add_to(now, &mut rule.last_hour, &mut rule.last_day);
            rule
        });
        FirewallStatus {
            enforcing: self.is_enforcing(),
            state: state_name(self.is_enforcing()).into(),
            forwards: Some(forwards),
            receiving: Some(receiving),
            rules: rules.collect(),
            peers: if with_peers { self.peer_reports(now) } else { Vec::new() },
            ..FirewallStatus::default()
        }
    }

    /// Returns who occupies the slots of the fullest channels. The caller adds the aliases.
    #[must_use]
    pub fn channel_slots(&self) -> ListChannelSlotsResponse {
        let mut pending: BTreeMap<u64, Vec<&TrackedHtlc>> = BTreeMap::new();
        for (id, htlc) in &self.htlcs {
            pending.entry(id.chan_id).or_default().push(htlc);
        }
        let htlcs = |channel: &Channel| pending.get(&channel.id).map_or(&[][..], Vec::as_slice);
        let mut channels: Vec<_> = self.channels.values().map(|channel| &channel.listed).collect();
        channels.sort_by_cached_key(|channel| {
            Reverse(htlcs(channel).len() * 1_000 / usize::from(channel.slots.max(1)))
        });
        let fullest =
            channels.iter().take(CHANNELS_SHOWN).map(|channel| self.slots_of(channel, htlcs(channel)));
        ListChannelSlotsResponse {
            channels: fullest.collect(),
            total: channels.len().try_into().unwrap_or(u32::MAX),
        }
    }

    fn slots_of(&self, channel: &Channel, htlcs: &[&TrackedHtlc]) -> ChannelSlots {
        let slots = u32::from(channel.slots);
        let mut report = ChannelSlots {
            chan_id: channel.id,
            peer: channel.peer.0.to_vec().into(),
            slots,
            forward_slots: slots * 100_u32.saturating_sub(self.rules.reserved_slots_percent) / 100,
            ..ChannelSlots::default()
        };
        let mut holders = BTreeMap::new();
        for htlc in htlcs {
            match htlc.state {
                HtlcState::Receiving => report.receiving += 1,
                HtlcState::Queued(_) => report.queued += 1,
                HtlcState::Forwarded | HtlcState::Observed => {
                    *holders.entry(htlc.outgoing_peer).or_default() += 1
                }
            }
        }
        report.forwards.extend(holders.into_iter().map(|(peer, htlcs)| SlotHolder {
            peer: peer.map(|peer| peer.0.to_vec().into()).unwrap_or_default(),
            htlcs,
            alias: String::new(),
        }));
        report.forwards.sort_by_key(|holder| Reverse(holder.htlcs));
        report
    }

    fn peer_reports(&self, now: Duration) -> Vec<FirewallPeer> {
        let mut reports = BTreeMap::new();
        for ((key, peer), record) in self.peers.iter().zip(self.forward_records(now).values()) {
            let all = [&peer.incoming, &peer.outgoing, &peer.receiving];
            if peer.channels.channels == 0 && all.iter().all(|counts| counts.is_idle(now)) {
                continue;
            }
            let [incoming, outgoing, receiving] = all.map(|counts| {
                let mut traffic = HtlcTraffic::default();
                add_counts(&mut traffic, now, counts);
                Some(traffic)
            });
            let report = FirewallPeer {
                peer: key.0.to_vec().into(),
                channels: peer.channels.channels,
                incoming,
                outgoing,
                receiving,
                score: Some(score(&peer.channels, record, self.height)),
                ..FirewallPeer::default()
            };
            reports.insert(*key, report);
        }
        for htlc in self.htlcs.values() {
            if let Some(from) = reports.get_mut(&htlc.incoming_peer) {
                let traffic =
                    if htlc.state == HtlcState::Receiving { &mut from.receiving } else { &mut from.incoming };
                add_htlc(traffic.get_or_insert_default(), htlc);
            }
            if let Some(to) = htlc.outgoing_peer.and_then(|peer| reports.get_mut(&peer)) {
                add_htlc(to.outgoing.get_or_insert_default(), htlc);
            }
        }
        self.add_slot_usage(&mut reports);
        let mut reports: Vec<_> = reports.into_values().collect();
        reports.sort_by_key(|report| Reverse(report.score.map(|score| score.total)));
        reports
    }

    /// Reports the slots of each peer's fullest channel.
    fn add_slot_usage(&self, reports: &mut BTreeMap<NodePubkey, FirewallPeer>) {
        let mut pending: BTreeMap<u64, u32> = BTreeMap::new();
        for id in self.htlcs.keys() {
            *pending.entry(id.chan_id).or_default() += 1;
        }
        for channel in self.channels.values().map(|channel| &channel.listed) {
            let (used, slots) = (pending.get(&channel.id).copied().unwrap_or(0), u32::from(channel.slots));
            if let Some(report) = reports.get_mut(&channel.peer)
                && slot_usage(used, slots) >= slot_usage(report.slots_used, report.slots)
            {
                (report.slots_used, report.slots) = (used, slots);
            }
        }
    }

    /// Returns each peer's record at this time. It includes the time for which the peer has held its pending forwards.
    pub(super) fn forward_records(&self, now: Duration) -> BTreeMap<NodePubkey, ForwardRecord> {
        let mut records: BTreeMap<_, _> =
            self.peers.iter().map(|(key, peer)| (*key, peer.record.aged(now))).collect();
        for htlc in self.htlcs.values().filter(|htlc| !matches!(htlc.state, HtlcState::Queued(_))) {
            if let Some(record) = htlc.outgoing_peer.and_then(|peer| records.get_mut(&peer)) {
                record.add(now, None, htlc.hold(now));
            }
        }
        records
    }
}

fn add_counts(traffic: &mut HtlcTraffic, now: Duration, counts: &RecentCounts) {
    counts.add_to(now, &mut traffic.last_hour, &mut traffic.last_day);
}

fn add_htlc(traffic: &mut HtlcTraffic, htlc: &TrackedHtlc) {
    if let HtlcState::Queued(_) = htlc.state {
        traffic.queued += 1;
    } else {
        traffic.pending += 1;
        traffic.pending_msat = traffic.pending_msat.saturating_add(htlc.incoming_msat);
    }
}
