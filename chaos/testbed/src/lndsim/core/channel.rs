use mux_proto::{lndsim::v1 as ctl, lnrpc};
use serde::{Deserialize, Serialize};

/// LND's default for `max_accepted_htlcs` (BOLT 2 upper limit).
const DEFAULT_MAX_ACCEPTED: u32 = 483;
const DEFAULT_CAPACITY_SAT: u64 = 1_000_000_000;
const DEFAULT_DUST_SAT: u64 = 354;
const DEFAULT_CSV: u32 = 4;

/// A channel of the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Channel {
    /// Short channel id.
    pub chan_id: u64,
    /// The peer's public key, in hex.
    pub remote_pubkey: String,
    /// The funding outpoint: the txid in display byte order, and the output index.
    pub funding: ([u8; 32], u32),
    /// Whether the channel is open, closing or closed.
    pub status: ChannelStatus,
    /// Whether the peer is connected and the channel reestablished.
    pub online: bool,
    /// Whether the peer stays offline instead of reconnecting automatically.
    pub stays_away: bool,
    /// Whether LND failed to synchronize the commitments with the peer. It then no longer uses or lists the channel,
    /// but does not close it.
    pub borked: bool,
    /// The channel's capacity.
    pub capacity_sat: u64,
    /// The node's balance, excluding HTLCs.
    pub local_msat: u64,
    /// The peer's balance, excluding HTLCs.
    pub remote_msat: u64,
    /// Index of the next incoming HTLC.
    pub next_htlc_id: u64,
    /// Index of the next outgoing HTLC.
    pub next_outgoing_id: u64,
    /// Number of commitments that the peer has signed.
    #[serde(default)]
    pub commit_height: u64,
    /// Maximum number of pending HTLCs from the peer.
    pub max_accepted_htlcs: u32,
    /// The amount below which an HTLC has no on-chain output.
    pub dust_limit_sat: u64,
    /// Delay in blocks before the second stage of a sweep.
    pub csv_delay: u32,
    /// The last stage that HTLC resolutions on this channel may reach. Tests set it to pause a settle or fail before it
    /// is final.
    pub limit: StageLimit,
    /// How long a settle or fail stays paused at the stage in `limit`; 0 means until a test changes `limit`.
    pub limit_release_ms: u64,
    /// What the peer does with HTLCs forwarded to it.
    pub downstream: DownstreamBehavior,
    /// The time at which a commitment was broadcast; 0 if none was.
    pub closing_unix_ms: u64,
    /// The height of the block that contains the closing transaction; 0 if unconfirmed.
    pub spent_height: u32,
    /// The height at which the last output was resolved.
    #[serde(default)]
    pub resolved_height: u32,
    /// The base of the inbound fee that the node announces. A negative fee is a discount. The journal lacks it,
    /// because its format is released.
    #[serde(skip)]
    pub inbound_base_msat: i32,
    /// The rate of that fee.
    #[serde(skip)]
    pub inbound_rate_ppm: i32,
}

/// The stage at which a test pauses HTLC resolutions on their way from the mailbox to finality.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StageLimit {
    /// The resolution stays in the in-memory mailbox.
    Mailbox,
    /// The resolution is sent to the peer, but not signed.
    Sent,
    /// The node signs, but the peer neither revokes nor signs.
    Signed,
    /// The peer revokes, but does not sign.
    Revoked,
    /// Settles and fails are not paused.
    Final,
}

/// How the peer on an outgoing channel handles forwarded HTLCs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DownstreamBehavior {
    /// Settles the HTLC if it has the preimage, and fails it otherwise.
    Settle,
    /// Fails the HTLC.
    Fail,
    /// Holds the HTLC.
    Hold,
}

/// The commitment transaction that is broadcast.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Commitment {
    /// The node's own commitment.
    Local,
    /// The peer's latest commitment.
    RemoteLatest,
    /// The peer's previous commitment.
    RemotePrevious,
}

/// A channel's lifecycle state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChannelStatus {
    /// Open, and usable while the peer is online.
    Open,
    /// The closing transaction has too few confirmations for LND to act on it.
    Closing(Commitment),
    /// LND has acted on the commitment that confirmed at this height. HTLC outputs may remain.
    ForceClosed(Commitment, u32),
    /// Closed, with all outputs resolved.
    Resolved(CloseType, u32),
}

/// How a channel was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CloseType {
    /// Closed cooperatively.
    Cooperative,
    /// Force-closed with the node's commitment.
    LocalForce,
    /// Force-closed with the peer's commitment.
    RemoteForce,
}

impl From<Commitment> for CloseType {
    fn from(commitment: Commitment) -> Self {
        match commitment {
            Commitment::Local => Self::LocalForce,
            Commitment::RemoteLatest | Commitment::RemotePrevious => Self::RemoteForce,
        }
    }
}

impl Channel {
    /// Creates an open channel whose peer is online.
    #[must_use]
    pub fn new(request: &ctl::OpenChannelRequest, remote_pubkey: String, funding: ([u8; 32], u32)) -> Self {
        let or = |value: u64, default: u64| if value == 0 { default } else { value };
        let or_32 = |value: u32, default: u32| if value == 0 { default } else { value };
        let capacity_sat = or(u64::try_from(request.capacity_sat).unwrap_or(0), DEFAULT_CAPACITY_SAT);
        let local_sat = u64::try_from(request.local_sat).unwrap_or(0).min(capacity_sat);
        Self {
            chan_id: request.chan_id,
            remote_pubkey,
            funding,
            status: ChannelStatus::Open,
            online: true,
            stays_away: false,
            borked: false,
            capacity_sat,
            local_msat: local_sat.saturating_mul(1000),
            remote_msat: capacity_sat.saturating_sub(local_sat).saturating_mul(1000),
            next_htlc_id: 0,
            next_outgoing_id: 0,
            commit_height: 0,
            max_accepted_htlcs: or_32(request.max_accepted_htlcs, DEFAULT_MAX_ACCEPTED),
            dust_limit_sat: or(request.dust_limit_sat, DEFAULT_DUST_SAT),
            csv_delay: or_32(request.csv_delay, DEFAULT_CSV),
            limit: StageLimit::Final,
            limit_release_ms: 0,
            downstream: DownstreamBehavior::Settle,
            closing_unix_ms: 0,
            spent_height: 0,
            resolved_height: 0,
            inbound_base_msat: 0,
            inbound_rate_ppm: 0,
        }
    }

    /// Returns whether the channel is open and the peer is online.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.status == ChannelStatus::Open && self.online
    }

    /// Returns whether the channel is in the graph, which it is until its funding output is spent (graph/builder.go).
    #[must_use]
    pub fn in_graph(&self) -> bool {
        self.spent_height == 0 && matches!(self.status, ChannelStatus::Open | ChannelStatus::Closing(_))
    }

    /// Returns what a forward of this amount pays for arriving on the channel (graph/db/models/inbound_fee.go).
    #[must_use]
    pub fn inbound_fee_msat(&self, amount_msat: u64) -> i128 {
        let rate_ppm = i128::from(self.inbound_rate_ppm.clamp(-10_000_000, 10_000_000));
        i128::from(self.inbound_base_msat) + rate_ppm * i128::from(amount_msat) / 1_000_000
    }

    /// Returns the peer's channel reserve: 1% of the capacity.
    #[must_use]
    pub fn reserve_sat(&self) -> u64 {
        self.capacity_sat / 100
    }

    /// Returns the largest amount that the peer can still send in one HTLC.
    #[must_use]
    pub fn receivable_msat(&self) -> u64 {
        self.remote_msat.saturating_sub(self.reserve_sat().saturating_mul(1000))
    }

    /// Returns the largest amount that the node can still send in one HTLC.
    #[must_use]
    pub fn sendable_msat(&self) -> u64 {
        self.local_msat.saturating_sub(self.reserve_sat().saturating_mul(1000))
    }

    /// Returns the channel point as `txid:output`.
    #[must_use]
    pub fn point(&self) -> String {
        format!("{}:{}", hex::encode(self.funding.0), self.funding.1)
    }

    /// Returns the channel point as LND's events carry it, with the txid in internal byte order.
    #[must_use]
    pub fn point_message(&self) -> lnrpc::ChannelPoint {
        let mut txid = self.funding.0;
        txid.reverse();
        lnrpc::ChannelPoint {
            funding_txid: Some(lnrpc::channel_point::FundingTxid::FundingTxidBytes(txid.to_vec().into())),
            output_index: self.funding.1,
        }
    }

    /// Returns whether `point` is this channel's channel point.
    #[must_use]
    pub fn is_point(&self, point: &lnrpc::ChannelPoint) -> bool {
        use lnrpc::channel_point::FundingTxid;
        let mine = match &point.funding_txid {
            Some(FundingTxid::FundingTxidBytes(bytes)) => bytes.iter().rev().eq(self.funding.0.iter()),
            Some(FundingTxid::FundingTxidStr(text)) => *text == hex::encode(self.funding.0),
            None => false,
        };
        mine && point.output_index == self.funding.1
    }
}
