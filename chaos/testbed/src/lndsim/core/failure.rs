use mux_proto::{
    lndsim::v1::{HtlcFailure, htlc_failure::Speaker},
    lnrpc::failure::FailureCode,
    routerrpc::{FailureDetail, HtlcInfo, LinkFailEvent},
};
use serde::{Deserialize, Serialize};

/// The failure that is returned to the payer, and its origin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failure {
    /// The node itself failed the HTLC.
    FrontNode(Code),
    /// The interceptor supplied a 292-byte packet, encrypted by the virtual node.
    VirtualNode(Vec<u8>),
    /// The peer on the outgoing channel failed the HTLC.
    Downstream(Code),
    /// The incoming channel closed, and the upstream peer recovered the HTLC on chain.
    Upstream(Code),
}

/// BOLT 4 failure codes that the node or its peers use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Code {
    /// BOLT 4 code `UPDATE|7`.
    TemporaryChannelFailure,
    /// BOLT 4 code `PERM|8`.
    PermanentChannelFailure,
    /// BOLT 4 code `PERM|10`.
    UnknownNextPeer,
    /// BOLT 4 code `UPDATE|14`.
    ExpiryTooSoon,
    /// BOLT 4 code 21.
    ExpiryTooFar,
    /// BOLT 4 code `BADONION|PERM|4`.
    InvalidOnionVersion,
    /// BOLT 4 code `BADONION|PERM|5`.
    InvalidOnionHmac,
    /// BOLT 4 code `BADONION|PERM|6`.
    InvalidOnionKey,
}

impl Code {
    /// Returns the BOLT 4 code and name.
    #[must_use]
    pub fn bolt4(self) -> (u32, &'static str) {
        match self {
            Self::TemporaryChannelFailure => (0x1007, "temporary_channel_failure"),
            Self::PermanentChannelFailure => (0x4008, "permanent_channel_failure"),
            Self::UnknownNextPeer => (0x400a, "unknown_next_peer"),
            Self::ExpiryTooSoon => (0x100e, "expiry_too_soon"),
            Self::ExpiryTooFar => (21, "expiry_too_far"),
            Self::InvalidOnionVersion => (0xc004, "invalid_onion_version"),
            Self::InvalidOnionHmac => (0xc005, "invalid_onion_hmac"),
            Self::InvalidOnionKey => (0xc006, "invalid_onion_key"),
        }
    }
}

/// Why the node did not forward an HTLC (htlcswitch/switch.go, `handlePacketAdd`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkFailure {
    /// The requested channel does not exist, or its peer is offline.
    UnknownChannel,
    /// The node's balance on the outgoing channel is too low.
    InsufficientBalance,
    /// The peer on the incoming channel is offline.
    IncomingPeerOffline,
    /// The incoming amount is below the outgoing amount.
    FeeInsufficient,
}

impl LinkFailure {
    #[must_use]
    pub(super) fn code(self) -> Code {
        match self {
            Self::UnknownChannel => Code::UnknownNextPeer,
            // For `FeeInsufficient`, real LND sends `fee_insufficient` instead. The simulated payers retry after either
            // code.
            Self::FeeInsufficient | Self::InsufficientBalance | Self::IncomingPeerOffline => {
                Code::TemporaryChannelFailure
            }
        }
    }

    /// Builds the event for subscribers (lnrpc/routerrpc/subscribe_events.go, `rpcFailReason`). Its text is the failure
    /// detail if there is one, and otherwise the code's name (htlcswitch/failure.go, failure_detail.go).
    #[must_use]
    pub(super) fn event(self, info: HtlcInfo) -> LinkFailEvent {
        let (wire, detail, text) = match self {
            Self::UnknownChannel => {
                (FailureCode::UnknownNextPeer, FailureDetail::NoDetail, "UnknownNextPeer")
            }
            Self::FeeInsufficient => {
                (FailureCode::FeeInsufficient, FailureDetail::NoDetail, "FeeInsufficient")
            }
            Self::InsufficientBalance => (
                FailureCode::TemporaryChannelFailure,
                FailureDetail::InsufficientBalance,
                "insufficient bandwidth to route htlc",
            ),
            Self::IncomingPeerOffline => {
                (FailureCode::TemporaryChannelFailure, FailureDetail::NoDetail, "TemporaryChannelFailure")
            }
        };
        LinkFailEvent {
            info: Some(info),
            wire_failure: wire.into(),
            failure_detail: detail.into(),
            failure_string: text.to_owned(),
        }
    }
}

impl From<&Failure> for HtlcFailure {
    fn from(failure: &Failure) -> Self {
        let (speaker, code, packet) = match failure {
            Failure::FrontNode(code) => (Speaker::FrontNode, Some(*code), Vec::new()),
            Failure::VirtualNode(packet) => (Speaker::VirtualNode, None, packet.clone()),
            Failure::Downstream(code) => (Speaker::Downstream, Some(*code), Vec::new()),
            Failure::Upstream(code) => (Speaker::Upstream, Some(*code), Vec::new()),
        };
        let (bolt4_code, name) = code.map_or((0, ""), Code::bolt4);
        Self { speaker: speaker.into(), bolt4_code, name: name.to_owned(), packet: packet.into() }
    }
}
