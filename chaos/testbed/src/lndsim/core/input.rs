use mux_proto::lndsim::{lnrpc, routerrpc, v1 as ctl};
use mux_raft::types::PaymentHash;

/// Number of an interceptor stream, given by whoever accepts it, never twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

/// What can happen to the node.
#[derive(Clone, Debug)]
pub enum Input {
    /// A client opened an interceptor stream.
    StreamOpened(StreamId),
    /// The offer handed out last is on its way (the client read enough for it to fit).
    StreamSent(StreamId),
    /// The client's answer.
    StreamAnswer(StreamId, Box<routerrpc::ForwardHtlcInterceptResponse>),
    /// The stream ended: half-closed, cancelled, or its connection is gone.
    StreamClosed(StreamId),
    /// `Lightning.CloseChannel`.
    CloseChannel(lnrpc::CloseChannelRequest),
    /// `Lightning.AddInvoice` with the preimage of this hash.
    AddInvoice(PaymentHash),
    /// A client asks for the blocks since one that it knows.
    BlocksAsked,
    /// Time passed; see [`super::Core::next_deadline_ms`].
    Tick,
    /// A control.
    Command(Box<Command>),
}

/// A control, as in `lndsim.v1.Control`.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant)] // boxed as a whole
pub enum Command {
    /// The peer adds an HTLC.
    AddHtlc(ctl::AddHtlcRequest),
    /// Several in one commitment.
    AddHtlcs(ctl::AddHtlcsRequest),
    /// Fails behind the client's back.
    FailHtlc(ctl::FailHtlcRequest),
    /// A new channel.
    OpenChannel(ctl::OpenChannelRequest),
    /// The peer leaves.
    PeerDisconnect(ctl::ChannelRef),
    /// The peer returns.
    PeerReconnect(ctl::ChannelRef),
    /// Both.
    PeerFlap(ctl::ChannelRef),
    /// The peer sends an invalid `channel_reestablish`: see [`super::Channel::borked`].
    PeerBorks(ctl::ChannelRef),
    /// A commitment goes to chain.
    ForceClose(ctl::ForceCloseRequest),
    /// How far answers get.
    SetStageLimit(ctl::SetStageLimitRequest),
    /// The same for the commonest case.
    StopSigning(ctl::StopSigningRequest),
    /// What the next peer does.
    SetDownstream(ctl::SetDownstreamRequest),
    /// New blocks.
    MineBlocks(ctl::MineBlocksRequest),
    /// The tip.
    SetHeight(ctl::SetHeightRequest),
    /// Other blocks.
    Reorg(ctl::ReorgRequest),
    /// What the node sees of them.
    SetChainView(ctl::SetChainViewRequest),
    /// The backend stands still, or goes on.
    StopChainBackend(ctl::StopChainBackendRequest),
    /// Flags and identity.
    SetFlags(ctl::SetFlagsRequest),
    /// Start-up state.
    SetWalletState(ctl::SetWalletStateRequest),
    /// Stop and start.
    Restart(ctl::RestartRequest),
    /// Connections.
    CutStreams(ctl::CutStreamsRequest),
    /// Back-pressure towards the client.
    FreezeReads(ctl::FreezeReadsRequest),
    /// Lost events.
    DropFinalEvents(ctl::DropFinalEventsRequest),
    /// New certificate.
    RotateTlsCert,
}
