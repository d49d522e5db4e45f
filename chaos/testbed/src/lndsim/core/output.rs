use super::{htlc::HtlcKey, input::StreamId, record::Record};
use mux_proto::{chainrpc::BlockEpoch, lndsim::v1 as ctl, lnrpc, routerrpc};
use mux_raft::types::PaymentHash;

/// An effect for the server to perform, in order. Records must be persisted before any other effect of the same step
/// becomes visible.
#[derive(Debug)]
pub enum Output {
    /// Append this record to the journal.
    Persist(Record),
    /// Send an HTLC to the interceptor. LND's event loop blocks until [`super::input::Input::StreamSent`].
    Deliver(StreamId, Box<routerrpc::ForwardHtlcInterceptRequest>),
    /// The node processed the interceptor's last response, so the server may read the next one from this stream.
    AnswerTaken(StreamId),
    /// Close a stream with an error, and stop reading from it.
    CloseStream(StreamId, StreamError),
    /// Reset the connection that carries a stream, or all of them (`None`).
    ResetConnections {
        /// The stream whose connection to reset, or `None` for all connections.
        of: Option<StreamId>,
        /// Whether in-flight data may still be written.
        gracefully: bool,
    },
    /// Stall the connection that carries a stream, or all of them (`None`): it stays open, but passes no data.
    StallConnections(Option<StreamId>),
    /// Close the connections between proxies and CLN's plugin.
    CutProxies,
    /// The node is up (listening) or down.
    Listening(bool),
    /// Publish an HTLC event.
    HtlcEvent(routerrpc::HtlcEvent),
    /// Publish the new state of an outgoing payment.
    Payment(Box<lnrpc::Payment>),
    /// Publish a new block.
    Block(BlockEpoch),
    /// Publish a channel event.
    ChannelEvent(Box<lnrpc::ChannelEventUpdate>),
    /// Publish [`super::Core::commitment_event`] for this channel. Occurs several times per HTLC.
    Commitment(u64),
    /// Publish the startup state.
    WalletState(lnrpc::WalletState),
    /// Write a new certificate.
    RotateTlsCert,
    /// Wake the tasks that wait for a state change, such as an HTLC outcome or a channel close. Emitted in every step.
    Changed,
}

/// The gRPC error that closes an interceptor stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamError {
    /// The gRPC status code.
    pub code: tonic::Code,
    /// LND's error text.
    pub text: String,
}

impl StreamError {
    /// Creates a plain Go error, which has the code Unknown.
    pub fn unknown(text: impl Into<String>) -> Self {
        Self { code: tonic::Code::Unknown, text: text.into() }
    }

    /// Creates an InvalidArgument error, as the RPC layer returns it.
    pub fn invalid(text: impl Into<String>) -> Self {
        Self { code: tonic::Code::InvalidArgument, text: text.into() }
    }
}

/// The simulated node's reply to a command or request that it accepted.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The command succeeded and returns no data.
    Done,
    /// The HTLC that was added.
    Added(HtlcKey),
    /// The HTLCs that one commitment locked in.
    AddedTogether(Vec<HtlcKey>),
    /// The channel that was opened: id and funding output.
    Opened(u64, String),
    /// The chain state after the command.
    Chain(ctl::ChainView),
    /// The channel is closing with this transaction (internal byte order).
    Closing(u64, [u8; 32]),
    /// The node has recorded an outgoing payment with this hash and payment index.
    Paying(PaymentHash, u64),
}

/// The result of handling one input.
#[derive(Debug)]
pub struct StepResult {
    /// The reply for the caller.
    pub reply: Result<Reply, Rejected>,
    /// The effects for the server to perform.
    pub outputs: Vec<Output>,
}

/// Why a request was rejected. The node's state is unchanged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejected {
    /// Another client holds the interceptor slot.
    #[error("interceptor already exists")]
    SlotTaken,
    /// No such channel or HTLC.
    #[error("{0}")]
    NotFound(String),
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The request is not allowed in the current state.
    #[error("{0}")]
    Precondition(String),
    /// There is not enough liquidity, or no free HTLC slot.
    #[error("{0}")]
    Exhausted(String),
    /// The node has a payment for this hash that has not failed.
    #[error("{0}")]
    Exists(&'static str),
}
