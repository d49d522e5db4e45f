//! The Lightning implementation of a front node, and how it behaves.

/// The response header with which a proxy names its node's [`NodeKind`]. Without it, the node is an LND.
pub const FRONT_NODE_KIND: &str = "mux-front-node";

/// The Lightning implementation of a front node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NodeKind {
    /// LND.
    #[default]
    Lnd,
    /// Core Lightning, behind a proxy that serves LND's calls.
    Cln,
}

impl NodeKind {
    /// Returns the name in the API, in metrics and in [`FRONT_NODE_KIND`].
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Lnd => "lnd",
            Self::Cln => "cln",
        }
    }

    /// Returns how nodes of this kind behave.
    #[must_use]
    pub const fn properties(self) -> BackendProperties {
        match self {
            Self::Lnd => BackendProperties {
                order: DeliveryOrder::ById,
                replays: ReplayScope::AnyHtlc,
                refusal: ForwardRefusal::FailWhileActive,
                closes_for_settled: false,
                proves_claims: false,
            },
            Self::Cln => BackendProperties {
                order: DeliveryOrder::ByCommitment,
                replays: ReplayScope::Unanswered,
                refusal: ForwardRefusal::Fail,
                closes_for_settled: true,
                proves_claims: true,
            },
        }
    }
}

/// The behaviour in which backends differ. The cores of the proxy and the links decide from this, not from the kind.
///
/// On every backend, a channel is active once its peer has re-established it, and a channel event reports each change.
/// CLN sends no such notification, so its backend polls (`muxd_cln::backend`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackendProperties {
    /// The order in which the node delivers a channel's new HTLCs.
    pub order: DeliveryOrder,
    /// The HTLCs that the node can deliver a second time.
    pub replays: ReplayScope,
    /// The response that makes the node fail a forward back.
    pub refusal: ForwardRefusal,
    /// Whether the node force-closes by itself for a settled HTLC that its peer does not remove.
    pub closes_for_settled: bool,
    /// Whether "settled on chain" means a confirmed claim. LND also reports that for the peer's timeout spend.
    pub proves_claims: bool,
}

impl Default for BackendProperties {
    fn default() -> Self {
        NodeKind::default().properties()
    }
}

/// The order in which a node delivers a channel's new HTLCs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeliveryOrder {
    /// By increasing HTLC id.
    #[default]
    ById,
    /// The HTLCs of one commitment come in any order (`change_htlcs` in CLN's channeld/full_channel.c).
    ByCommitment,
}

/// The HTLCs that a node can deliver a second time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplayScope {
    /// Also those that it has forwarded or resolved, whenever their peer reconnects. Only a
    /// [`guarded_resume`](crate::guarded_resume) is safe for such a forward.
    AnyHtlc,
    /// Only pending HTLCs that have neither an answer nor an outgoing HTLC (`htlcs_resubmit` in CLN's
    /// lightningd/peer_htlcs.c). Every delivered forward can therefore be resumed or failed.
    Unanswered,
}

/// The response that makes a node fail a forward back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ForwardRefusal {
    /// FAIL on an active channel. On another one, FAIL can end the stream, so the node needs a
    /// [`guarded_resume`](crate::guarded_resume).
    FailWhileActive,
    /// FAIL, on any channel.
    Fail,
}
