//! The parts of CLN's hooks, notifications and RPC results that the plugin and the backend read.

use mux_machine::types::{BlockHeight, NodePubkey, PaymentHash};
use muxd_lightning::keys::is_virtual_scid;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::fmt;

/// LND fails a held HTLC this many blocks before it expires. CLN never does, so the plugin follows LND.
const AUTO_FAIL_BLOCKS: BlockHeight = 19;

/// A short channel id, which CLN writes as `BLOCKxTRANSACTIONxOUTPUT`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scid(pub u64);

impl Scid {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('x');
        let mut part = |bits: u32| parts.next()?.parse::<u64>().ok().filter(|part| part >> bits == 0);
        Some(Self(part(24)? << 40 | part(24)? << 16 | part(16)?))
    }
}

impl fmt::Display for Scid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}x{}x{}", self.0 >> 40, self.0 >> 16 & 0xff_ffff, self.0 & 0xffff)
    }
}

impl Serialize for Scid {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Scid {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(deserializer)?).ok_or_else(|| de::Error::custom("invalid scid"))
    }
}

/// The parameters of `htlc_accepted`. An HTLC whose payload CLN cannot decode lacks required fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HookCall {
    pub(crate) htlc: HookHtlc,
    pub(crate) onion: HookOnion,
    /// The id of the outgoing channel, if CLN has one for this HTLC.
    pub(crate) forward_to: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HookHtlc {
    /// The incoming channel's current scid or alias.
    pub(crate) short_channel_id: Scid,
    pub(crate) id: u64,
    pub(crate) amount_msat: u64,
    pub(crate) cltv_expiry: BlockHeight,
    pub(crate) payment_hash: PaymentHash,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HookOnion {
    pub(crate) short_channel_id: Option<Scid>,
    pub(crate) next_node_id: Option<NodePubkey>,
    pub(crate) forward_msat: u64,
    pub(crate) outgoing_cltv_value: BlockHeight,
    #[serde(with = "hex_bytes")]
    pub(crate) next_onion: Vec<u8>,
    /// The front node's own payload, which starts with its length.
    #[serde(default, with = "hex_bytes")]
    payload: Vec<u8>,
}

impl HookOnion {
    /// Returns whether the front node forwards the HTLC within a blinded path. CLN permits only the records 10 and 12 in
    /// such a payload, and requires record 2 in any other (common/onion_decode.c).
    pub(crate) fn is_blinded(&self) -> bool {
        matches!(self.payload[..], [0..=0xfc, 10, ..] | [0xfd, _, _, 10, ..])
    }
}

impl HookCall {
    /// Returns whether the HTLC may be for a cluster. CLN's aliases are random, so many are in the virtual range too.
    pub(crate) fn is_virtual(&self) -> bool {
        self.forward_to.is_none() && self.onion.short_channel_id.is_some_and(|scid| is_virtual_scid(scid.0))
    }

    pub(crate) fn is_for_this_node(&self) -> bool {
        self.onion.short_channel_id.is_none() && self.onion.next_node_id.is_none()
    }

    /// Returns the height at which the plugin fails the HTLC, unless it has an answer.
    pub(crate) fn auto_fail_height(&self, is_on_chain: bool) -> BlockHeight {
        self.htlc.cltv_expiry.saturating_sub(if is_on_chain { 0 } else { AUTO_FAIL_BLOCKS })
    }
}

/// The notification `block_added`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Block {
    pub(crate) height: BlockHeight,
    pub(crate) hash: String,
}

/// The notification `forward_event`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Forward {
    pub(crate) in_channel: Scid,
    pub(crate) in_htlc_id: u64,
    pub(crate) out_channel: Option<Scid>,
    pub(crate) status: String,
    pub(crate) failcode: Option<u32>,
}

impl Forward {
    /// Returns whether the outgoing peer failed the forward or held it until its timeout on chain. CLN reports the latter
    /// as its own `permanent_channel_failure` (`onchain_failed_our_htlc` in lightningd/peer_htlcs.c).
    pub(crate) fn has_failed_downstream(&self) -> bool {
        matches!((&*self.status, self.failcode), ("failed", _) | ("local_failed", Some(0x4008)))
    }
}

/// The result of `listpeerchannels`.
#[derive(Debug, Deserialize)]
pub(crate) struct PeerChannels {
    pub(crate) channels: Vec<PeerChannel>,
}

/// A channel. CLN omits most fields while it negotiates one.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct PeerChannel {
    pub(crate) peer_id: Option<NodePubkey>,
    pub(crate) peer_connected: bool,
    pub(crate) reestablished: Option<bool>,
    pub(crate) state: String,
    /// The only identifier that never changes.
    pub(crate) channel_id: String,
    pub(crate) short_channel_id: Option<Scid>,
    pub(crate) alias: BothSides<Scid>,
    pub(crate) updates: BothSides<ChannelUpdate>,
    pub(crate) funding_txid: String,
    pub(crate) funding_outnum: u32,
    pub(crate) opener: String,
    pub(crate) private: bool,
    pub(crate) total_msat: u64,
    pub(crate) to_us_msat: u64,
    pub(crate) their_reserve_msat: u64,
    pub(crate) our_reserve_msat: u64,
    pub(crate) our_max_htlc_value_in_flight_msat: u64,
    pub(crate) minimum_htlc_in_msat: u64,
    pub(crate) max_accepted_htlcs: u32,
    pub(crate) htlcs: Vec<ListedHtlc>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct BothSides<T> {
    pub(crate) local: Option<T>,
    pub(crate) remote: Option<T>,
}

impl<T> Default for BothSides<T> {
    fn default() -> Self {
        Self { local: None, remote: None }
    }
}

/// One side's routing policy.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct ChannelUpdate {
    pub(crate) htlc_minimum_msat: u64,
    pub(crate) htlc_maximum_msat: u64,
    pub(crate) cltv_expiry_delta: u32,
    pub(crate) fee_base_msat: u32,
    pub(crate) fee_proportional_millionths: u32,
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct ListedHtlc {
    pub(crate) direction: String,
    pub(crate) id: u64,
    pub(crate) amount_msat: u64,
    pub(crate) expiry: BlockHeight,
    pub(crate) payment_hash: PaymentHash,
    pub(crate) state: String,
}

impl ListedHtlc {
    pub(crate) fn is_incoming(&self) -> bool {
        self.direction == "in"
    }

    /// Returns whether this incoming HTLC is locked in, and CLN has neither settled nor failed it.
    pub(crate) fn is_unanswered(&self) -> bool {
        self.state == "RCVD_ADD_ACK_REVOCATION"
    }

    /// Returns whether no commitment without this incoming HTLC has been signed since it was locked in.
    pub(crate) fn is_in_every_commitment(&self) -> bool {
        self.is_unanswered() || self.state == "SENT_REMOVE_HTLC"
    }
}

impl PeerChannel {
    /// Returns whether a commitment has been broadcast.
    pub(crate) fn is_on_chain(&self) -> bool {
        matches!(&*self.state, "AWAITING_UNILATERAL" | "FUNDING_SPEND_SEEN" | "ONCHAIN")
    }

    /// Returns whether the channel takes new HTLCs while its peer is connected.
    pub(crate) fn is_normal(&self) -> bool {
        matches!(&*self.state, "CHANNELD_NORMAL" | "CHANNELD_AWAITING_SPLICE")
    }

    /// Returns whether the peer has connected, but has not sent `channel_reestablish` yet.
    pub(crate) fn is_reconnecting(&self) -> bool {
        self.is_normal() && self.peer_connected && self.reestablished == Some(false)
    }

    /// Returns whether LND would list such a channel as open.
    pub(crate) fn is_open(&self) -> bool {
        self.is_normal() || self.state == "CHANNELD_SHUTTING_DOWN"
    }

    /// Returns whether the channel has been usable. Anyone can open an unfunded channel with another one's `channel_id`,
    /// but such a copy never gets that far.
    pub(crate) fn has_opened(&self) -> bool {
        self.short_channel_id.is_some() || self.is_normal() || !self.htlcs.is_empty()
    }

    /// Returns whether the channel has an incoming HTLC that looks like this one.
    pub(crate) fn carries(&self, wanted: &HookHtlc) -> bool {
        self.incoming(wanted.id).is_some_and(|htlc| {
            (htlc.payment_hash, htlc.amount_msat, htlc.expiry)
                == (wanted.payment_hash, wanted.amount_msat, wanted.cltv_expiry)
        })
    }

    pub(crate) fn incoming(&self, id: u64) -> Option<&ListedHtlc> {
        self.htlcs.iter().find(|htlc| htlc.is_incoming() && htlc.id == id)
    }
}

impl PeerChannels {
    /// Returns the channels that a hook call may belong to. If a confirmation or a splice has changed the scid since the
    /// call, these are all channels with an equal HTLC.
    pub(crate) fn candidates(&self, wanted: &HookHtlc) -> Vec<&PeerChannel> {
        let scid = Some(wanted.short_channel_id);
        let is_named =
            |channel: &PeerChannel| channel.short_channel_id == scid || channel.alias.local == scid;
        let has_named = self.channels.iter().any(is_named);
        self.channels
            .iter()
            .filter(|channel| channel.carries(wanted) && is_named(channel) == has_named)
            .collect()
    }
}

/// Serializes bytes in hexadecimal.
pub(crate) mod hex_bytes {
    use serde::{Deserialize as _, Deserializer, Serializer, de};

    pub(crate) fn serialize<S: Serializer>(
        bytes: &impl AsRef<[u8]>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&hex::encode(bytes))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>, T: TryFrom<Vec<u8>>>(
        from: D,
    ) -> Result<T, D::Error> {
        let bytes = hex::decode(String::deserialize(from)?).map_err(de::Error::custom)?;
        T::try_from(bytes).map_err(|_| de::Error::custom("wrong number of bytes"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl PeerChannel {
        /// Returns a channel with HTLCs of one hash in these states, numbered from 0.
        pub(crate) fn with_htlcs(direction: &str, states: &[&str]) -> Self {
            let htlc = |(id, state): (u64, &&str)| ListedHtlc {
                direction: direction.into(),
                id,
                amount_msat: 1,
                expiry: 1,
                payment_hash: PaymentHash([1; 32]),
                state: (*state).into(),
            };
            Self { htlcs: (0..).zip(states).map(htlc).collect(), ..Self::default() }
        }
    }

    #[test]
    fn a_forward_that_timed_out_on_chain_is_a_downstream_failure() {
        let is_downstream = |more| {
            let text = format!(r#"{{"in_channel":"1x1x1","in_htlc_id":0,"status":"local_failed"{more}}}"#);
            serde_json::from_str::<Forward>(&text).unwrap().has_failed_downstream()
        };
        assert_eq!(
            ["", r#","failcode":4103"#, r#","failcode":16392"#].map(is_downstream),
            [false, false, true]
        );
    }

    #[test]
    fn scids_keep_their_value_and_parts_out_of_range_are_refused() {
        for scid in [0, 1 << 40 | 2 << 16 | 3, u64::MAX].map(Scid) {
            assert_eq!(Scid::parse(&scid.to_string()), Some(scid));
        }
        for text in ["", "1x2", "16777216x0x0", "0x0x65536", "-1x0x0"] {
            assert_eq!(Scid::parse(text), None, "{text}");
        }
    }
}
