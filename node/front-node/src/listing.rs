//! Extracts the pending HTLCs from LND's channel list.

use crate::{ChannelSnapshot, Commitment};
use mux_machine::types::PaymentHash;
use mux_proto::lnrpc::Channel;

/// Extracts the pending HTLCs, commitments and active channel ids from a channel list.
pub fn listing(channels: &[Channel]) -> ChannelSnapshot {
    let of = |channel: &Channel| {
        let incoming = channel.pending_htlcs.iter().filter(|htlc| htlc.incoming && htlc.locked_in);
        let hash = |lock: &[u8]| PaymentHash::try_from(lock).ok();
        incoming.filter_map(|htlc| Some((htlc.htlc_index, hash(&htlc.hash_lock)?))).collect()
    };
    ChannelSnapshot {
        pending: channels.iter().map(|channel| (channel.chan_id, of(channel))).collect(),
        commitments: channels.iter().map(|channel| (channel.chan_id, commitment(channel))).collect(),
        active: channels.iter().filter(|channel| channel.active).flat_map(ids).collect(),
    }
}

/// Returns all ids of a channel, including its aliases.
fn ids(channel: &Channel) -> impl Iterator<Item = u64> {
    let aliases = channel.alias_scids.iter().copied();
    let all = [channel.chan_id, channel.zero_conf_confirmed_scid].into_iter().chain(aliases);
    all.filter(|id| *id != 0)
}

/// Extracts a channel's current commitment.
pub fn commitment(channel: &Channel) -> Commitment {
    let incoming = channel.pending_htlcs.iter().filter(|htlc| htlc.incoming);
    Commitment { height: channel.num_updates, incoming: incoming.map(|htlc| htlc.htlc_index).collect() }
}
