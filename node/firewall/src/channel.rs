//! What the firewall and the route hints need from an entry of LND's channel list.

use mux_machine::machine::CHANNEL_SLOTS_MAX;
use mux_machine::types::{BlockHeight, NodePubkey};
use mux_proto::lnrpc;
use muxd_lightning::htlc::HtlcId;

/// An open channel.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Channel {
    /// The id that LND uses in circuit keys.
    pub id: u64,
    /// The other scids under which an onion can name the channel.
    pub aliases: Vec<u64>,
    /// The peer.
    pub peer: NodePubkey,
    /// Whether the peer is online and the channel is usable.
    pub is_active: bool,
    /// Whether the peer opened the channel.
    pub is_peer_initiated: bool,
    /// The number of HTLCs that the peer can have pending.
    pub slots: u16,
    /// The peer's balance above its reserve, including its pending HTLCs.
    pub balance_msat: u64,
    /// The channel's limit on the sum of the peer's pending HTLCs.
    pub max_pending_msat: u64,
    /// The channel's capacity.
    pub capacity_sat: u64,
    /// The height of the funding transaction, or a higher number if it has not confirmed.
    pub opened_at: BlockHeight,
    /// The seconds for which LND has monitored the channel.
    pub lifetime_s: u64,
    /// The part of `lifetime_s` during which the peer was online.
    pub uptime_s: u64,
    /// The peer's pending HTLCs.
    pub incoming: Vec<IncomingHtlc>,
    /// The incoming HTLCs, on any channel, whose outgoing HTLC is pending on this one.
    pub carries: Vec<HtlcId>,
}

/// A pending HTLC from a channel's peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IncomingHtlc {
    /// The HTLC's index in the channel.
    pub htlc_id: u64,
    /// The amount, rounded down to whole satoshis.
    pub amount_msat: u64,
    /// The outgoing channel, or 0 if LND has not forwarded the HTLC.
    pub forwarded_to: u64,
}

impl Channel {
    /// Converts LND's message. Returns `None` if the peer's public key is malformed.
    #[must_use]
    pub fn from_lnd(channel: &lnrpc::Channel) -> Option<Self> {
        let unsigned = |value: i64| u64::try_from(value).unwrap_or(0);
        let incoming = channel.pending_htlcs.iter().filter(|htlc| htlc.incoming).map(|htlc| IncomingHtlc {
            htlc_id: htlc.htlc_index,
            amount_msat: unsigned(htlc.amount).saturating_mul(1_000),
            forwarded_to: htlc.forwarding_channel,
        });
        let incoming: Vec<_> = incoming.collect();
        let outgoing = channel.pending_htlcs.iter().filter(|htlc| !htlc.incoming);
        let remote = channel.remote_constraints.unwrap_or_default();
        let spendable_msat =
            unsigned(channel.remote_balance).saturating_sub(remote.chan_reserve_sat).saturating_mul(1_000);
        let balance_msat =
            incoming.iter().map(|htlc| htlc.amount_msat).fold(spendable_msat, u64::saturating_add);
        // Eclair and CLN also apply their own limit to the HTLCs that they send, so the smaller limit counts.
        let slots =
            [channel.local_constraints.unwrap_or_default(), remote].map(|side| side.max_accepted_htlcs);
        let slots =
            slots.into_iter().filter_map(|slots| u16::try_from(slots).ok()).filter(|slots| *slots > 0);
        let aliases = channel.alias_scids.iter().copied().chain([channel.zero_conf_confirmed_scid]);
        let scid = if channel.zero_conf_confirmed_scid == 0 {
            channel.chan_id
        } else {
            // An alias is above every real scid, and a splice's scid is above the channel's first one.
            channel.zero_conf_confirmed_scid.min(channel.chan_id)
        };
        Some(Self {
            id: channel.chan_id,
            aliases: aliases.filter(|alias| *alias != 0).collect(),
            peer: channel.remote_pubkey.parse().ok()?,
            is_active: channel.active,
            is_peer_initiated: !channel.initiator,
            slots: slots.fold(CHANNEL_SLOTS_MAX, u16::min),
            balance_msat,
            max_pending_msat: if remote.max_pending_amt_msat == 0 {
                u64::MAX
            } else {
                remote.max_pending_amt_msat
            },
            capacity_sat: unsigned(channel.capacity),
            opened_at: BlockHeight::try_from(scid >> 40).unwrap_or(BlockHeight::MAX),
            lifetime_s: unsigned(channel.lifetime),
            uptime_s: unsigned(channel.uptime),
            incoming,
            carries: outgoing
                .map(|htlc| HtlcId { chan_id: htlc.forwarding_channel, htlc_id: htlc.forwarding_htlc_index })
                .collect(),
        })
    }

    /// Returns the amount that the peer can have pending, including its current HTLCs.
    #[must_use]
    pub fn inbound_msat(&self) -> u64 {
        self.balance_msat.min(self.max_pending_msat)
    }

    /// Returns the amount that the peer can send now.
    #[must_use]
    pub fn free_msat(&self) -> u64 {
        self.incoming.iter().map(|htlc| htlc.amount_msat).fold(self.inbound_msat(), u64::saturating_sub)
    }

    /// Returns the number of further HTLCs that the peer can send now.
    #[must_use]
    pub fn free_slots(&self) -> usize {
        usize::from(self.slots).saturating_sub(self.incoming.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_channels_age_counts_from_its_first_confirmation_and_not_from_a_splice() {
        let opened_at = |id_height: u64, confirmed_height: u64| {
            let channel = lnrpc::Channel {
                remote_pubkey: "02".repeat(33),
                chan_id: id_height << 40,
                zero_conf_confirmed_scid: confirmed_height << 40,
                ..Default::default()
            };
            Channel::from_lnd(&channel).unwrap().opened_at
        };
        assert_eq!([opened_at(500, 0), opened_at(16_000_000, 500), opened_at(500, 900)], [500; 3]);
    }

    #[test]
    fn a_channel_has_the_smaller_slot_limit_and_pending_htlcs_reduce_its_free_capacity() {
        let side = |max_accepted_htlcs| {
            Some(lnrpc::ChannelConstraints { max_accepted_htlcs, chan_reserve_sat: 10, ..Default::default() })
        };
        let htlc = |incoming| lnrpc::Htlc { incoming, amount: 7, ..Default::default() };
        for (local, remote, slots) in [(483, 30, 30), (30, 483, 30), (0, 0, 483)] {
            let channel = lnrpc::Channel {
                remote_pubkey: "02".repeat(33),
                remote_balance: 100,
                local_constraints: side(local),
                remote_constraints: side(remote),
                pending_htlcs: vec![htlc(true), htlc(false)],
                ..Default::default()
            };
            let channel = Channel::from_lnd(&channel).unwrap();
            assert_eq!((channel.slots, channel.free_slots()), (slots, usize::from(slots) - 1));
            assert_eq!((channel.inbound_msat(), channel.free_msat()), (97_000, 90_000));
        }
    }
}
