//! Serves `ListChannels` and `ClosedChannels` from `listpeerchannels`.

use super::session::Session;
use crate::rpc::{ListedHtlc, PeerChannel};
use mux_machine::types::{NodePubkey, PaymentHash};
use mux_proto::lnrpc::ListChannelsRequest;
use mux_proto::lnrpc::{
    Channel, ChannelCloseSummary, ChannelConstraints, ClosedChannelsResponse, Htlc, ListChannelsResponse,
};
use muxd_lightning::htlc::HtlcId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use tonic::Status;

pub(super) fn satoshis(msat: u64) -> i64 {
    i64::try_from(msat / 1_000).unwrap_or(i64::MAX)
}

impl Session {
    pub(super) async fn open_channels(
        &self,
        request: ListChannelsRequest,
    ) -> Result<ListChannelsResponse, Status> {
        let peer = (!request.peer.is_empty()).then(|| NodePubkey::try_from(&*request.peer)).transpose();
        let mut failing = self.failing_forwards();
        let listed = self
            .list_channels(peer.map_err(|error| Status::invalid_argument(format!("peer: {error}")))?)
            .await?;
        self.watch_reconnects(&listed);
        // Read this after the list. A commitment event with a higher number must be about a later HTLC.
        let num_updates = self.deliveries.load(Ordering::Relaxed);
        let forwards = pair_forwards(&listed, |htlc| self.held.lock().contains_key(htlc));
        let open = listed.iter().filter(|(_, channel)| channel.is_open());
        let mut channels: BTreeMap<u64, Channel> = open
            .map(|(id, channel)| (*id, Channel { num_updates, ..convert(*id, channel, &forwards) }))
            .collect();
        // Replicas rely on finding the outcome of an HTLC that is no longer listed, so list it until the ledger has one.
        let mut keep_listed = |id: HtlcId, htlc: Htlc| {
            if let Some(channel) =
                channels.get_mut(&id.chan_id).filter(|_| listed[&id.chan_id].incoming(id.htlc_id).is_none())
            {
                channel.pending_htlcs.push(Htlc { incoming: true, htlc_index: id.htlc_id, ..htlc });
            }
        };
        for (id, htlc) in self.ledger.lock().open() {
            keep_listed(
                id,
                Htlc {
                    amount: satoshis(htlc.amount_msat),
                    hash_lock: htlc.hash.0.to_vec().into(),
                    ..Htlc::default()
                },
            );
        }
        // The firewall would forget a forward that disappears before its failure is reported.
        failing.extend(self.failing_forwards());
        failing.into_iter().for_each(|id| keep_listed(id, Htlc::default()));
        let is_wanted = |channel: &Channel| {
            !(if channel.active { request.inactive_only } else { request.active_only })
                && !(if channel.private { request.public_only } else { request.private_only })
        };
        Ok(ListChannelsResponse { channels: channels.into_values().filter(is_wanted).collect() })
    }

    /// Lists the channels that CLN has forgotten, once the ledger has concluded their HTLCs.
    pub(super) async fn closed_channels(&self) -> Result<ClosedChannelsResponse, Status> {
        let mut known = self.ids.lock().peers().clone();
        let listed = self.list_channels(None).await?;
        known.retain(|id, _| !listed.contains_key(id));
        self.ledger.lock().open().for_each(|(htlc, _)| _ = known.remove(&htlc.chan_id));
        let summary = |(chan_id, peer): (u64, NodePubkey)| ChannelCloseSummary {
            chan_id,
            remote_pubkey: peer.to_string(),
            ..ChannelCloseSummary::default()
        };
        Ok(ClosedChannelsResponse { channels: known.into_iter().map(summary).collect() })
    }
}

/// The other half of each forward, by the direction (incoming or not) and id of an HTLC.
type Forwards = BTreeMap<(bool, HtlcId), HtlcId>;

/// Pairs incoming and outgoing HTLCs by hash and then by size, because CLN does not list which belong together. An HTLC that
/// is held or answered has no outgoing one, and must not take the place of a forward with its hash.
fn pair_forwards(channels: &BTreeMap<u64, PeerChannel>, is_held: impl Fn(&HtlcId) -> bool) -> Forwards {
    let mut by_hash: BTreeMap<PaymentHash, [BTreeSet<_>; 2]> = BTreeMap::new();
    for (chan_id, channel) in channels {
        for htlc in &channel.htlcs {
            let id = HtlcId { chan_id: *chan_id, htlc_id: htlc.id };
            if !htlc.is_incoming() || (htlc.is_unanswered() && !is_held(&id)) {
                by_hash.entry(htlc.payment_hash).or_default()[usize::from(htlc.is_incoming())].insert((
                    htlc.amount_msat,
                    htlc.expiry,
                    id,
                ));
            }
        }
    }
    let pairs = by_hash.into_values().flat_map(|[outgoing, incoming]| incoming.into_iter().zip(outgoing));
    pairs
        .flat_map(|((.., incoming), (.., outgoing))| {
            [((true, incoming), outgoing), ((false, outgoing), incoming)]
        })
        .collect()
}

fn convert(chan_id: u64, channel: &PeerChannel, forwards: &Forwards) -> Channel {
    let pending = |is_incoming| -> u64 {
        channel
            .htlcs
            .iter()
            .filter(|htlc| htlc.is_incoming() == is_incoming)
            .map(|htlc| htlc.amount_msat)
            .sum()
    };
    let htlc = |htlc: &ListedHtlc| {
        let other = forwards.get(&(htlc.is_incoming(), HtlcId { chan_id, htlc_id: htlc.id }));
        Htlc {
            incoming: htlc.is_incoming(),
            amount: satoshis(htlc.amount_msat),
            hash_lock: htlc.payment_hash.0.to_vec().into(),
            expiration_height: htlc.expiry,
            htlc_index: htlc.id,
            forwarding_channel: other.map_or(0, |other| other.chan_id),
            forwarding_htlc_index: other.map_or(0, |other| other.htlc_id),
            locked_in: htlc.is_unanswered(),
        }
    };
    let scid = channel.short_channel_id.map(|scid| scid.0).filter(|scid| *scid != chan_id);
    // CLN's balances still contain the pending HTLCs, and LND's do not.
    let their_msat = channel.total_msat.saturating_sub(channel.to_us_msat).saturating_sub(pending(true));
    Channel {
        active: channel.is_normal() && channel.peer_connected && !channel.is_reconnecting(),
        remote_pubkey: channel.peer_id.map(|peer| peer.to_string()).unwrap_or_default(),
        channel_point: channel.point(),
        chan_id,
        capacity: satoshis(channel.total_msat),
        local_balance: satoshis(channel.to_us_msat.saturating_sub(pending(false))),
        remote_balance: satoshis(their_msat),
        unsettled_balance: satoshis(pending(true).saturating_add(pending(false))),
        pending_htlcs: channel.htlcs.iter().map(htlc).collect(),
        private: channel.private,
        initiator: channel.opener == "local",
        local_constraints: Some(ChannelConstraints {
            chan_reserve_sat: channel.our_reserve_msat / 1_000,
            ..ChannelConstraints::default()
        }),
        remote_constraints: Some(ChannelConstraints {
            chan_reserve_sat: channel.their_reserve_msat / 1_000,
            max_pending_amt_msat: channel.our_max_htlc_value_in_flight_msat,
            min_htlc_msat: channel.minimum_htlc_in_msat,
            max_accepted_htlcs: channel.max_accepted_htlcs,
            ..ChannelConstraints::default()
        }),
        alias_scids: channel.alias.local.iter().map(|alias| alias.0).collect(),
        zero_conf_confirmed_scid: scid.unwrap_or(0),
        // The name for route hints. An LND peer may send no alias.
        peer_scid_alias: channel.alias.remote.map(|alias| alias.0).or(scid).unwrap_or(0),
        ..Channel::default()
    }
}

impl PeerChannel {
    pub(super) fn point(&self) -> String {
        format!("{}:{}", self.funding_txid, self.funding_outnum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forwards_with_the_same_hash_are_paired_by_amount() {
        let [mut incoming, mut outgoing] = ["in", "out"]
            .map(|direction| PeerChannel::with_htlcs(direction, &["RCVD_ADD_ACK_REVOCATION"; 2]));
        (incoming.htlcs[0].amount_msat, outgoing.htlcs[1].amount_msat) = (9, 8);
        let forwards = pair_forwards(&[(1, incoming), (2, outgoing)].into(), |_| false);
        assert_eq!(forwards[&(true, HtlcId { chan_id: 1, htlc_id: 0 })], HtlcId { chan_id: 2, htlc_id: 1 });
    }

    #[test]
    fn refused_and_held_htlcs_are_not_paired_with_an_outgoing_htlc() {
        let incoming = PeerChannel::with_htlcs(
            "in",
            &["SENT_REMOVE_COMMIT", "RCVD_ADD_ACK_REVOCATION", "RCVD_ADD_ACK_REVOCATION"],
        );
        let channels =
            [(1, incoming), (2, PeerChannel::with_htlcs("out", &["SENT_ADD_ACK_REVOCATION"]))].into();
        let forwards = pair_forwards(&channels, |htlc| htlc.htlc_id == 1);
        assert_eq!(forwards[&(false, HtlcId { chan_id: 2, htlc_id: 0 })], HtlcId { chan_id: 1, htlc_id: 2 });
    }
}
