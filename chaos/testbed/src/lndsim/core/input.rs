use super::HtlcKey;
use mux_proto::{lndsim::v1 as ctl, lnrpc, routerrpc};
use mux_raft::types::{PaymentHash, Preimage};

/// A unique ID of an interceptor stream, assigned by the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

/// An event that the node handles.
#[derive(Clone, Debug)]
pub enum Input {
    /// A client opened an interceptor stream.
    StreamOpened(StreamId),
    /// The server finished sending the last intercepted HTLC to the client, which unblocks the event loop.
    StreamSent(StreamId),
    /// The client sent a response.
    StreamAnswer(StreamId, Box<routerrpc::ForwardHtlcInterceptResponse>),
    /// The stream closed: it was half-closed or cancelled, or its connection was lost.
    StreamClosed(StreamId),
    /// A client called `Lightning.CloseChannel`.
    CloseChannel(lnrpc::CloseChannelRequest),
    /// A client called `Lightning.AddInvoice` with the preimage of this hash.
    AddInvoice(PaymentHash),
    /// A client's `Router.SendPaymentV2` request has passed the macaroon check.
    SendPayment(Box<SendPayment>),
    /// A client called `Router.EstimateRouteFee` with a payment request.
    Probe(Box<routerrpc::RouteFeeRequest>),
    /// The caller of the cancelable payment with this hash and payment index has left.
    CancelPayment(PaymentHash, u64),
    /// The receiver behind another node has settled the HTLC of a payment with this preimage, or has refused it.
    PaymentRelayed(PaymentHash, Option<Preimage>),
    /// A client subscribed to block notifications from a given starting block.
    MissedBlocksRequested,
    /// A plugin wrote this value, in hexadecimal, to CLN's datastore.
    Store(Vec<String>, String),
    /// A plugin did something that real CLN does not survive.
    Complaint(String),
    /// Time passed; see [`super::Core::next_deadline_ms`].
    Tick,
    /// A control command.
    Command(Box<Command>),
}

/// A `SendPaymentV2` request and the state of its call.
#[derive(Clone, Debug, Default)]
pub struct SendPayment {
    /// The request.
    pub request: routerrpc::SendPaymentRequest,
    /// The call's gRPC deadline, in Unix milliseconds.
    pub deadline_ms: Option<u64>,
    /// Whether the node has already noticed that the caller left.
    pub caller_is_gone: bool,
    /// Whether the HTLC goes to another simulated node, and waits for [`Input::PaymentRelayed`].
    pub is_relayed: bool,
}

/// A control command. The control API, `lndsim.v1.Control`, serves most of them.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant)] // boxed as a whole
pub enum Command {
    /// The peer adds an HTLC.
    AddHtlc(ctl::AddHtlcRequest),
    /// Like [`Self::AddHtlc`], but a repeat with the same idempotency key returns the HTLC that was already added.
    AddHtlcOnce(u64, ctl::AddHtlcRequest),
    /// The peer adds several HTLCs in one commitment.
    AddHtlcs(ctl::AddHtlcsRequest),
    /// The node fails an HTLC without notifying the interceptor client.
    FailHtlc(ctl::FailHtlcRequest),
    /// The node forgets an HTLC's unsent response and delivers the HTLC again, even if it is resolved.
    ReplayHtlc(HtlcKey),
    /// Opens a channel.
    OpenChannel(ctl::OpenChannelRequest),
    /// The peer disconnects.
    PeerDisconnect(ctl::ChannelRef),
    /// The peer reconnects.
    PeerReconnect(ctl::ChannelRef),
    /// The peer disconnects and immediately reconnects.
    PeerFlap(ctl::ChannelRef),
    /// The peer sends an invalid `channel_reestablish`: see [`super::Channel::borked`].
    PeerBorks(ctl::ChannelRef),
    /// Broadcasts a commitment.
    ForceClose(ctl::ForceCloseRequest),
    /// Pauses a channel's settles and fails at a given stage, before they become final.
    SetStageLimit(ctl::SetStageLimitRequest),
    /// Makes the peer stop or resume signing commitments. While it is stopped, no settle or fail becomes final.
    StopSigning(ctl::StopSigningRequest),
    /// Sets how the downstream peer handles forwarded HTLCs.
    SetDownstream(ctl::SetDownstreamRequest),
    /// Sets the inbound fee that the node announces.
    SetInboundFee {
        /// The channel, or 0 for all channels.
        chan_id: u64,
        /// The base fee, which is negative for a discount.
        base_msat: i32,
        /// The rate, which is negative for a discount.
        rate_ppm: i32,
    },
    /// Changes how the node sends payments.
    SetPaying(ctl::SetPayingRequest),
    /// Mines blocks.
    MineBlocks(ctl::MineBlocksRequest),
    /// Sets the height of the tip.
    SetHeight(ctl::SetHeightRequest),
    /// Replaces the newest blocks.
    Reorg(ctl::ReorgRequest),
    /// Changes how the node follows the chain.
    SetChainView(ctl::SetChainViewRequest),
    /// Stalls or resumes the chain backend.
    StopChainBackend(ctl::StopChainBackendRequest),
    /// Changes the node's flags and identity.
    SetFlags(ctl::SetFlagsRequest),
    /// Sets the startup state.
    SetWalletState(ctl::SetWalletStateRequest),
    /// Restarts the node.
    Restart(ctl::RestartRequest),
    /// Resets or stalls client connections.
    CutStreams(ctl::CutStreamsRequest),
    /// Ends the interceptor stream as an invalid response does, and leaves its connection open.
    EndStream,
    /// Blocks or unblocks `LookupHtlcResolution`, as a busy database does.
    BlockLookups(bool),
    /// Blocks or unblocks `GetChanInfo`, as a busy database does.
    BlockGraph(bool),
    /// Stops or resumes reading interceptor responses, to create back-pressure.
    FreezeReads(ctl::FreezeReadsRequest),
    /// Stops or resumes sending final HTLC events.
    DropFinalEvents(ctl::DropFinalEventsRequest),
    /// Replaces the TLS certificate.
    RotateTlsCert,
}
