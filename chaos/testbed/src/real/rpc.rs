//! An LND client for tests and benchmarks, including calls that the product never makes. The messages declare only the
//! fields in use.

use mux_proto::lnrpc::{ChannelAcceptRequest, ChannelAcceptResponse};
use mux_proto::mux::v1::AddInvoiceResponse;
use mux_proto::routerrpc::{ForwardHtlcInterceptRequest, ForwardHtlcInterceptResponse};
use mux_raft::types::PaymentHash;
use muxd_front_node::PinnedCertificates;
use prost::Message;
use rustls::pki_types::ServerName;
use std::{
    collections::HashMap,
    io,
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    sync::Arc,
    time::Duration,
};
use tokio::{net::TcpStream, sync::mpsc};
use tokio_rustls::{TlsConnector, client::TlsStream};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{
    Request, Status, Streaming,
    client::Grpc,
    codegen::http::uri::PathAndQuery,
    metadata::{Ascii, MetadataValue},
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;

pub use mux_proto::lnrpc::{
    AddInvoiceResponse as CreatedInvoice, BakeMacaroonRequest, BakeMacaroonResponse, ChanInfoRequest,
    ChannelEdge, ConnectPeerRequest as ConnectPeer, DisconnectPeerRequest as DisconnectPeer, Failure, Hop,
    HopHint, HtlcAttempt as Attempt, Invoice, LightningAddress as PeerAddress, MacaroonPermission, MppRecord,
    Route, RouteHint, payment::PaymentStatus,
};
pub use mux_proto::routerrpc::SendToRouteRequest as SendToRoute;

/// Timeout for a unary call.
const CALL_DEADLINE: Duration = Duration::from_secs(30);

#[derive(Clone, PartialEq, Message)]
pub struct Address {
    #[prost(string, tag = "1")]
    pub address: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct SendMany {
    #[prost(map = "string, int64", tag = "1")]
    pub sat_by_address: HashMap<String, i64>,
    #[prost(uint64, tag = "4")]
    pub sat_per_vbyte: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct OpenChannel {
    #[prost(uint64, tag = "1")]
    pub sat_per_vbyte: u64,
    #[prost(bytes = "vec", tag = "2")]
    pub node_pubkey: Vec<u8>,
    #[prost(int64, tag = "4")]
    pub local_funding_amount: i64,
    #[prost(int64, tag = "5")]
    pub push_sat: i64,
    #[prost(bool, tag = "8")]
    pub private: bool,
    #[prost(uint32, tag = "10")]
    pub remote_csv_delay: u32,
    #[prost(uint32, tag = "17")]
    pub max_local_csv: u32,
    /// `CommitmentType`: 0 the default, 3 anchors.
    #[prost(int32, tag = "18")]
    pub commitment_type: i32,
    #[prost(bool, tag = "19")]
    pub zero_conf: bool,
    #[prost(bool, tag = "20")]
    pub scid_alias: bool,
}

impl OpenChannel {
    /// Builds a request for a public channel with LND's default terms.
    pub fn to(pubkey: &str, local_funding_amount: i64) -> Self {
        let node_pubkey = hex::decode(pubkey).expect("a node should report its key in hex");
        Self { sat_per_vbyte: 10, node_pubkey, local_funding_amount, ..Self::default() }
    }
}

#[derive(Clone, PartialEq, Message)]
pub struct PolicyUpdate {
    #[prost(bool, tag = "1")]
    pub global: bool,
    #[prost(int64, tag = "3")]
    pub base_fee_msat: i64,
    #[prost(uint32, tag = "5")]
    pub time_lock_delta: u32,
    /// 0 keeps the current limit.
    #[prost(uint64, tag = "6")]
    pub max_htlc_msat: u64,
}

#[derive(Clone, PartialEq, Message)]
pub struct SendPayment {
    #[prost(string, tag = "5")]
    pub payment_request: String,
    #[prost(int32, tag = "6")]
    pub timeout_seconds: i32,
    #[prost(int64, tag = "7")]
    pub fee_limit_sat: i64,
    #[prost(bytes = "vec", tag = "14")]
    pub last_hop_pubkey: Vec<u8>,
    #[prost(uint32, tag = "17")]
    pub max_parts: u32,
    #[prost(bool, tag = "18")]
    pub no_inflight_updates: bool,
    #[prost(uint64, repeated, tag = "19")]
    pub outgoing_chan_ids: Vec<u64>,
    #[prost(uint64, tag = "21")]
    pub max_shard_size_msat: u64,
    #[prost(map = "uint64, bytes", tag = "25")]
    pub first_hop_custom_records: HashMap<u64, Vec<u8>>,
}

impl SendPayment {
    /// Builds a request to pay one of the cluster's invoices, as `lncli payinvoice` would.
    pub fn to(invoice: &AddInvoiceResponse) -> Self {
        Self::for_request(invoice.payment_request.clone())
    }

    /// Builds a request to pay any BOLT 11 invoice, as `lncli payinvoice` would.
    pub fn for_request(payment_request: String) -> Self {
        Self {
            payment_request,
            timeout_seconds: 60,
            fee_limit_sat: 1_000,
            max_parts: 16,
            no_inflight_updates: true,
            ..Self::default()
        }
    }
}

/// The state of a payment, as reported by the payer's LND.
#[derive(Clone, PartialEq, Message)]
pub struct Payment {
    #[prost(string, tag = "1")]
    pub payment_hash: String,
    #[prost(enumeration = "PaymentStatus", tag = "10")]
    pub status: i32,
    #[prost(int64, tag = "13")]
    pub creation_time_ns: i64,
    /// Every HTLC sent for the payment, including failed ones. The failure codes are 1 for incorrect or unknown payment
    /// details, 15 for a temporary channel failure, 19 for a temporary node failure and 23 for an MPP timeout. A failure's
    /// source is 1 for the front node, and 2 for the virtual node.
    #[prost(message, repeated, tag = "14")]
    pub attempts: Vec<Attempt>,
    /// `PaymentFailureReason`: 1 timeout, 2 no route, 3 error, 4 incorrect payment details, 5 insufficient balance.
    #[prost(int32, tag = "16")]
    pub failure_reason: i32,
}

impl Payment {
    pub fn hash(&self) -> PaymentHash {
        let bytes = hex::decode(&self.payment_hash).unwrap_or_default();
        PaymentHash::try_from(bytes.as_slice()).expect("LND should report a payment hash in hex")
    }

    pub fn succeeded(&self) -> bool {
        self.status() == PaymentStatus::Succeeded
    }

    /// Returns the time from the creation of the payment to the resolution of its last HTLC.
    pub fn took(&self) -> Duration {
        let last = self.attempts.iter().map(|attempt| attempt.resolve_time_ns).max();
        let ns = last.unwrap_or(self.creation_time_ns) - self.creation_time_ns;
        Duration::from_nanos(ns.try_into().unwrap_or_default())
    }
}

/// A message whose fields the tests ignore.
#[derive(Clone, PartialEq, Message)]
pub struct EmptyMessage {}

/// A client for one LND. Cheap to clone, and reconnects automatically.
#[derive(Clone)]
pub struct Client {
    channel: Channel,
    /// `None` until LND has created its macaroons. Some calls work without one.
    pub macaroon: Option<MetadataValue<Ascii>>,
}

impl Client {
    /// Creates a client that connects lazily. `tls_cert` must exist by the first call.
    pub fn new(address: SocketAddr, tls_cert: &Path) -> Self {
        let tls_cert = tls_cert.to_owned();
        let connect = tower::service_fn(move |_| {
            let tls_cert = tls_cert.clone();
            async move { tls(address, &tls_cert, true).await.map(hyper_util::rt::TokioIo::new) }
        });
        // The connector above already provides TLS, so tonic uses plain HTTP/2.
        let channel = Endpoint::from_static("http://lnd").connect_with_connector_lazy(connect);
        Self { channel, macaroon: None }
    }

    /// Makes a unary call, such as `/lnrpc.Lightning/GetInfo`.
    pub async fn call<Req, Resp>(&self, method: &'static str, ask: Req) -> Result<Resp, Status>
    where
        Req: Message + Default + 'static,
        Resp: Message + Default + 'static,
    {
        let call = async {
            let mut grpc = self.ready().await?;
            let path = PathAndQuery::from_static(method);
            grpc.unary(self.with_macaroon(ask), path, ProstCodec::default()).await
        };
        let late = |_| Status::deadline_exceeded(format!("{method}: no response within {CALL_DEADLINE:?}"));
        Ok(tokio::time::timeout(CALL_DEADLINE, call).await.map_err(late)??.into_inner())
    }

    /// Sends a payment and waits for its outcome, without a timeout.
    pub async fn pay(&self, ask: SendPayment) -> Result<Payment, Status> {
        self.last_update("/routerrpc.Router/SendPaymentV2", ask).await
    }

    /// Makes a streaming call about a payment and returns its last message, without a timeout.
    pub async fn last_update<Update: Message + Default + 'static>(
        &self,
        method: &'static str,
        request: impl Message + 'static,
    ) -> Result<Update, Status> {
        let (request, path) = (self.with_macaroon(request), PathAndQuery::from_static(method));
        let answers = self.ready().await?.server_streaming(request, path, ProstCodec::default()).await?;
        let mut answers: Streaming<Update> = answers.into_inner();
        let mut last = None;
        while let Some(update) = answers.message().await? {
            last = Some(update);
        }
        last.ok_or_else(|| Status::unknown("the payment stream closed without an update"))
    }

    /// Sends one HTLC and waits for its outcome, without a timeout.
    pub async fn send_to_route(&self, request: SendToRoute) -> Result<Attempt, Status> {
        let (request, mut grpc) = (self.with_macaroon(request), self.ready().await?);
        let path = PathAndQuery::from_static("/routerrpc.Router/SendToRouteV2");
        Ok(grpc.unary(request, path, ProstCodec::default()).await?.into_inner())
    }

    /// Starts a streaming call and waits for its first message.
    pub async fn first_update(
        &self,
        method: &'static str,
        request: impl Message + 'static,
    ) -> Result<(), Status> {
        let (request, path) = (self.with_macaroon(request), PathAndQuery::from_static(method));
        let updates = self.ready().await?.server_streaming(request, path, ProstCodec::default()).await?;
        let mut updates: Streaming<EmptyMessage> = updates.into_inner();
        updates.message().await.map(drop)
    }

    /// Starts a streaming call in the background, because LND sends no headers before its first message.
    pub fn subscribe<Resp: Message + Default + 'static>(
        &self,
        method: &'static str,
        request: impl Message + 'static,
    ) -> Subscription<Resp> {
        let ((sender, receiver), client) = (mpsc::unbounded_channel(), self.clone());
        let task = tokio::spawn(async move {
            let read = async {
                let (request, path) = (client.with_macaroon(request), PathAndQuery::from_static(method));
                let stream =
                    client.ready().await?.server_streaming(request, path, ProstCodec::default()).await?;
                let mut stream: Streaming<Resp> = stream.into_inner();
                while let Some(message) = stream.message().await? {
                    let _ = sender.send(Ok(message));
                }
                Ok(())
            };
            let end = read.await.err().unwrap_or_else(|| Status::ok("the stream ended"));
            let _ = sender.send(Err(end));
        });
        Subscription { receiver, _task: AbortOnDropHandle::new(task) }
    }

    /// Opens an interceptor stream. LND responds when it delivers the first HTLC; a proxy responds immediately.
    pub async fn intercept(
        &self,
        answers: impl tokio_stream::Stream<Item = ForwardHtlcInterceptResponse> + Send + 'static,
    ) -> Result<Streaming<ForwardHtlcInterceptRequest>, Status> {
        let mut grpc = self.ready().await?;
        let path = PathAndQuery::from_static("/routerrpc.Router/HtlcInterceptor");
        let call = grpc.streaming(self.with_macaroon(answers), path, ProstCodec::default());
        Ok(call.await?.into_inner())
    }

    /// Accepts every new channel as a zero-conf channel, until the future is dropped or the stream ends.
    pub async fn accept_zero_conf(&self) -> Result<(), Status> {
        let (responses, queued) = mpsc::channel::<ChannelAcceptResponse>(1);
        let (request, mut grpc) = (self.with_macaroon(ReceiverStream::new(queued)), self.ready().await?);
        let path = PathAndQuery::from_static("/lnrpc.Lightning/ChannelAcceptor");
        let mut requests: Streaming<ChannelAcceptRequest> =
            grpc.streaming(request, path, ProstCodec::default()).await?.into_inner();
        while let Some(request) = requests.message().await? {
            let pending_chan_id = request.pending_chan_id;
            let _ = responses
                .send(ChannelAcceptResponse {
                    accept: true,
                    pending_chan_id,
                    zero_conf: true,
                    ..Default::default()
                })
                .await;
        }
        Ok(())
    }

    async fn ready(&self) -> Result<Grpc<Channel>, Status> {
        let mut grpc = Grpc::new(self.channel.clone());
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(grpc)
    }

    fn with_macaroon<T>(&self, ask: T) -> Request<T> {
        let mut request = Request::new(ask);
        if let Some(macaroon) = &self.macaroon {
            request.metadata_mut().insert("macaroon", macaroon.clone());
        }
        request
    }
}

/// The messages of a server stream.
pub struct Subscription<T> {
    receiver: mpsc::UnboundedReceiver<Result<T, Status>>,
    _task: AbortOnDropHandle<()>,
}

impl<T> Subscription<T> {
    /// Returns the next message, or the status that ended the stream.
    pub async fn next(&mut self) -> Result<T, Status> {
        let next = tokio::time::timeout(CALL_DEADLINE, self.receiver.recv()).await;
        next.ok().flatten().unwrap_or_else(|| Err(Status::deadline_exceeded("no further message")))
    }
}

/// Opens a TLS connection that trusts only the certificate in `cert`.
pub async fn tls(address: SocketAddr, cert: &Path, http2: bool) -> io::Result<TlsStream<TcpStream>> {
    let pem = tokio::fs::read(cert).await?;
    let config = PinnedCertificates::from_pem(&pem).and_then(PinnedCertificates::client_config);
    let mut config = config.map_err(io::Error::other)?;
    if !http2 {
        config.alpn_protocols.clear();
    }
    let tcp = TcpStream::connect(address).await?;
    // Without this, a delayed ACK adds 40 ms to many calls.
    tcp.set_nodelay(true)?;
    TlsConnector::from(Arc::new(config))
        .connect(ServerName::from(std::net::IpAddr::from(Ipv4Addr::LOCALHOST)), tcp)
        .await
}
