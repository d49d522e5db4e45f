use mux_raft::machine::command::ChainTip;
use mux_raft::types::{NodePubkey, SessionId};

/// This replica's view of one front node, used for status output and to choose route hints.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkStatus {
    /// The front node's public key.
    pub node: NodePubkey,
    /// The front node's alias.
    pub alias: String,
    /// The phase of the link on this replica.
    pub phase: LinkPhase,
    /// The `host:port` of the current connection.
    pub endpoint: Option<String>,
    /// The session that this replica holds.
    pub session: Option<SessionId>,
    /// Number of HTLCs for the virtual node that await a response on this replica's stream.
    pub held: usize,
    /// The node's chain tip, if the node confirmed it recently.
    pub tip: Option<ChainTip>,
    /// Inbound liquidity of the node's active channels, if known. 0 if LND has not listed its channels for five
    /// minutes.
    pub receivable_msat: Option<u64>,
    /// Totals from the latest channel list. They are kept while LND is unreachable.
    pub channels: Option<ChannelSums>,
    /// Header timestamp of the node's last block, in Unix seconds. 0 if LND has not reported it yet.
    pub block_at_s: u64,
    /// Whether payers can find a route to the node, which needs an announced channel. `None` if unknown.
    pub is_public: Option<bool>,
    /// The latest connection or stream error, until the link recovers.
    pub last_error: Option<String>,
}

/// Totals over a front node's open channels. Amounts are in satoshis.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChannelSums {
    /// Number of usable channels.
    pub active: u32,
    /// Number of channels whose peer is offline or that are about to close.
    pub inactive: u32,
    /// The node's own balance.
    pub local_sat: u64,
    /// The balance of the node's peers.
    pub remote_sat: u64,
    /// The amount in pending incoming HTLCs.
    pub incoming_sat: u64,
    /// The amount in pending outgoing HTLCs.
    pub outgoing_sat: u64,
}

/// The phase of a link on one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkPhase {
    /// The replica is not connected to LND.
    Disconnected,
    /// LND failed the preflight checks or rejected the credentials. An operator must fix this.
    Refused,
    /// The replica is connected and ready, but another replica owns the link.
    Standby,
    /// The replica should hold the stream, and is opening it or waiting for the interceptor slot.
    Opening,
    /// The replica holds the stream, but its session is not confirmed yet.
    Joining,
    /// The replica holds the stream and has an active session.
    Up,
    /// The replica holds the stream without a quorum, and only sends responses that are safe without one.
    Degraded,
    /// The replica has no quorum, and leaves the interceptor slot to other replicas.
    Yielding,
    /// The link has stopped.
    Stopped,
}

impl LinkPhase {
    /// Returns the name of the phase for display.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Disconnected => "disconnected",
            Self::Refused => "refused",
            Self::Standby => "standby",
            Self::Opening => "opening",
            Self::Joining => "joining",
            Self::Up => "up",
            Self::Degraded => "degraded",
            Self::Yielding => "yielding",
            Self::Stopped => "stopped",
        }
    }
}

impl LinkStatus {
    pub(crate) fn new(node: NodePubkey, alias: &str) -> Self {
        Self {
            node,
            alias: alias.to_owned(),
            phase: LinkPhase::Disconnected,
            endpoint: None,
            session: None,
            held: 0,
            tip: None,
            receivable_msat: None,
            channels: None,
            block_at_s: 0,
            is_public: None,
            last_error: None,
        }
    }

    /// Formats the status as one line for an operator.
    #[must_use]
    pub fn text(&self) -> String {
        let mut text = self.phase.as_str().to_owned();
        if let Some(endpoint) = &self.endpoint {
            text = format!("{text} at {endpoint}");
        }
        if let Some(session) = self.session {
            text = format!("{text}, session {session}, {} held", self.held);
        }
        if let Some(error) = &self.last_error {
            text = format!("{text}: {error}");
        }
        text
    }
}
