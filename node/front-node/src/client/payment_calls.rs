//! LND's calls for outgoing payments. Each takes its own macaroon, because the link's macaroon cannot pay.

use super::{ANSWER_BYTES_MAX, LndClient};
use crate::LOG_INDEX;
use crate::tls_net::causes;
use futures::stream;
use mux_machine::machine::sending::AttemptTag;
use mux_machine::types::PaymentHash;
use mux_proto::lnrpc::htlc_attempt::HtlcStatus;
use mux_proto::lnrpc::{ListPaymentsRequest, ListPaymentsResponse, Payment};
use mux_proto::mux::proxy::v1::CapReport;
use mux_proto::routerrpc::router_client::RouterClient;
use mux_proto::routerrpc::{RouteFeeRequest, RouteFeeResponse, SendPaymentRequest, TrackPaymentRequest};
use mux_raft_io::PeerChannel;
use muxd_common::macaroon::Macaroon;
use parking_lot::Mutex;
use prost::Message as _;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tonic::client::Grpc;
use tonic::metadata::{Ascii, BinaryMetadataValue, MetadataValue};
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

/// The custom record type under which LND stores an attempt's tag. It is odd, so the first peer ignores the record.
pub const TAG_RECORD: u64 = 0x6d75_7801;

/// The response header with which a proxy says that it keeps a `SendPaymentV2` call open without its caller.
pub const HOLDS_CALL: &str = "mux-proxy-holds-call";

/// The header of a `TrackPaymentV2` request that asks a proxy to end the call that it holds for an attempt, whose tag it
/// has in hex. LND ignores it, as do proxies before 0.11.0.
pub const END_CALL: &str = "mux-end-held-call";

/// The request header that asks a proxy for its [`CapReport`], and the response header that has it.
pub const CAP_REPORT: &str = "mux-cap-report-bin";

/// Why a proxy that stops refuses a payment. Its successor may accept it.
pub const PROXY_STOPS: &str = "this proxy process is stopping";

/// A client for one node's outgoing payments. It never repeats a call, and has no timeouts of its own.
#[derive(Clone)]
pub struct PaymentClient {
    channel: PeerChannel,
    macaroon: Macaroon,
    log_index: Option<u64>,
}

impl LndClient {
    /// Returns a client for outgoing payments that shares this connection.
    #[must_use]
    pub fn payments(&self, macaroon: Macaroon) -> PaymentClient {
        PaymentClient::new(self.channel.clone(), macaroon)
    }

    /// Returns such a client with this one's macaroon, which cannot pay, or `None` if that is malformed.
    #[must_use]
    pub fn payment_reader(&self) -> Option<PaymentClient> {
        let bytes = hex::decode(self.macaroon.0.read().as_bytes()).ok()?;
        Some(self.payments(Macaroon::parse(&bytes).ok()?))
    }
}

impl PaymentClient {
    /// Creates a client on a connection to LND.
    #[must_use]
    pub fn new(channel: PeerChannel, macaroon: Macaroon) -> Self {
        Self { channel, macaroon, log_index: None }
    }

    /// Returns the macaroon of the calls.
    #[must_use]
    pub fn macaroon(&self) -> &Macaroon {
        &self.macaroon
    }

    /// Returns a client whose macaroon has one more caveat.
    #[must_use]
    pub fn with_caveat(&self, condition: &str) -> Self {
        Self { macaroon: self.macaroon.clone().with_caveat(condition), ..self.clone() }
    }

    /// Returns a client whose payments a proxy holds back until its copy of the Raft log has this entry.
    #[must_use]
    pub fn after_entry(self, index: u64) -> Self {
        Self { log_index: Some(index), ..self }
    }

    /// Calls `SendPaymentV2` with a gRPC deadline.
    pub async fn send(
        &self,
        request: SendPaymentRequest,
        deadline: Duration,
    ) -> Result<Streaming<Payment>, Status> {
        let response = self.try_send(request, deadline).await?;
        response.map(Response::into_inner).ok_or_else(|| Status::unavailable("the connection is closed"))
    }

    /// Calls `SendPaymentV2` like [`Self::send`], and also returns the headers, which may have [`HOLDS_CALL`]. Returns
    /// `None` if the request can never reach LND: the connection failed before it took it, or the server discarded it.
    pub async fn try_send(
        &self,
        request: SendPaymentRequest,
        deadline: Duration,
    ) -> Result<Option<Response<Streaming<Payment>>>, Status> {
        let unsent = Arc::new(Mutex::new(Some(request)));
        let source = Arc::clone(&unsent);
        let mut request = self.authorized(stream::poll_fn(move |_| Poll::Ready(source.lock().take())))?;
        request.set_timeout(deadline);
        if let Some(index) = self.log_index {
            request.metadata_mut().insert(LOG_INDEX, index.into());
        }
        let path = http::uri::PathAndQuery::from_static("/routerrpc.Router/SendPaymentV2");
        let call = async { self.grpc().await?.streaming(request, path, ProstCodec::default()).await };
        match call.await {
            Err(status) if !is_refusal(&status) && unsent.lock().take().is_some() => Ok(None),
            Err(status) if is_discarded(&status) => Ok(None),
            response => response.map(Some),
        }
    }

    /// Calls `TrackPaymentV2`. Returns the current record and the later updates, or `None` if LND has no record.
    pub async fn track(&self, hash: &PaymentHash) -> Result<Option<(Payment, Streaming<Payment>)>, Status> {
        self.track_and_end_call(hash, None).await
    }

    /// Calls `TrackPaymentV2` like [`Self::track`]. With a tag, it also sends [`END_CALL`].
    pub async fn track_and_end_call(
        &self,
        hash: &PaymentHash,
        tag: Option<AttemptTag>,
    ) -> Result<Option<(Payment, Streaming<Payment>)>, Status> {
        let request =
            TrackPaymentRequest { payment_hash: hash.0.to_vec().into(), no_inflight_updates: false };
        let mut request = self.authorized(request)?;
        if let Some(tag) = tag.and_then(|tag| hex::encode(tag.0).parse().ok()) {
            request.metadata_mut().insert(END_CALL, tag);
        }
        let first = async {
            let mut updates = self.router().track_payment_v2(request).await?.into_inner();
            let record = updates.message().await?;
            Ok::<_, Status>((record.ok_or_else(|| Status::unavailable("LND ended the stream"))?, updates))
        };
        match first.await {
            Ok(found) => Ok(Some(found)),
            Err(status) if status.code() == tonic::Code::NotFound => Ok(None),
            Err(status) => Err(status),
        }
    }

    /// Calls `ListPayments`.
    pub async fn list(&self, request: ListPaymentsRequest) -> Result<ListPaymentsResponse, Status> {
        self.list_payments(self.authorized(request)?).await.map(Response::into_inner)
    }

    /// Checks that LND accepts the macaroon, and returns the proxy's report if there is one. The call lists the payments
    /// before the first, so LND reads no record and logs no error.
    pub async fn probe(&self) -> Result<Option<CapReport>, Status> {
        let none =
            ListPaymentsRequest { index_offset: 1, reversed: true, max_payments: 1, ..Default::default() };
        let mut request = self.authorized(none)?;
        request.metadata_mut().insert_bin(CAP_REPORT, BinaryMetadataValue::from_bytes(&[1]));
        let response = self.list_payments(request).await?;
        let report = response.metadata().get_bin(CAP_REPORT).and_then(|value| value.to_bytes().ok());
        Ok(report.and_then(|report| CapReport::decode(report).ok()))
    }

    async fn list_payments(
        &self,
        request: Request<ListPaymentsRequest>,
    ) -> Result<Response<ListPaymentsResponse>, Status> {
        let mut grpc = self.grpc().await?;
        let path = http::uri::PathAndQuery::from_static("/lnrpc.Lightning/ListPayments");
        grpc.unary(request, path, ProstCodec::default()).await
    }

    /// Calls `EstimateRouteFee` for a destination. For a payment request, LND would send HTLCs, so it never gets one.
    pub async fn estimate(&self, request: RouteFeeRequest) -> Result<RouteFeeResponse, Status> {
        let request = RouteFeeRequest { payment_request: String::new(), ..request };
        self.router().estimate_route_fee(self.authorized(request)?).await.map(Response::into_inner)
    }

    async fn grpc(&self) -> Result<Grpc<PeerChannel>, Status> {
        let mut grpc = Grpc::new(self.channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX);
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        Ok(grpc)
    }

    fn router(&self) -> RouterClient<PeerChannel> {
        RouterClient::new(self.channel.clone()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    fn authorized<T>(&self, message: T) -> Result<Request<T>, Status> {
        let value = hex::encode(self.macaroon.to_bytes()).parse::<MetadataValue<Ascii>>();
        let mut value =
            value.map_err(|_| Status::internal("the macaroon cannot be encoded as a gRPC header"))?;
        value.set_sensitive(true);
        let mut request = Request::new(message);
        request.metadata_mut().insert("macaroon", value);
        Ok(request)
    }
}

/// Returns what a payment's settled HTLCs took from the channels, with their fees, or `None` if the record does not show
/// that. LND reports SUCCEEDED and the whole `value_msat` even if the payee has failed some parts.
#[must_use]
pub fn settled_msat(payment: &Payment) -> Option<u64> {
    let mut settled = payment.htlcs.iter().filter(|htlc| htlc.status() == HtlcStatus::Succeeded);
    let sum = settled.try_fold(0_u64, |sum, htlc| {
        let amount_msat = u64::try_from(htlc.route.as_ref()?.total_amt_msat).ok();
        sum.checked_add(amount_msat.filter(|msat| *msat > 0)?)
    });
    sum.filter(|msat| *msat > 0)
}

/// Returns whether LND or its proxy answered a call with this error. The request has then been processed, and cannot
/// arrive later. Errors of the transport, deadlines and cancellations prove nothing.
#[must_use]
pub fn is_refusal(status: &Status) -> bool {
    use tonic::Code::{AlreadyExists, InvalidArgument, PermissionDenied, Unknown};
    matches!(status.code(), Unknown | AlreadyExists | InvalidArgument | PermissionDenied)
        && std::error::Error::source(status).is_none()
}

/// Returns whether a call came after the last stream that a stopping server accepted. Its GOAWAY frame guarantees that it
/// does not process such a call (RFC 9113, section 8.7), and `h2` reports the frame to no other call whose body was sent.
fn is_discarded(status: &Status) -> bool {
    causes(status)
        .filter_map(|cause| cause.downcast_ref::<h2::Error>())
        .any(|error| error.is_go_away() && error.is_remote() && error.reason() == Some(h2::Reason::NO_ERROR))
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_body_util::BodyExt as _;
    use mux_raft_io::ChannelError;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;
    use tonic::body::Body;
    use tonic::transport::Endpoint;
    use tower::ServiceExt as _;

    /// Sends over a connection that fails, before or after it has read the request.
    async fn send(reads: bool) -> Result<bool, Status> {
        let fail = move |request: http::Request<Body>| async move {
            if reads {
                request.into_body().frame().await.unwrap().unwrap();
            }
            Err(ChannelError::new(Status::cancelled("the connection closed")))
        };
        is_sent(PeerChannel::new(tower::service_fn(fail))).await
    }

    async fn is_sent(channel: PeerChannel) -> Result<bool, Status> {
        let client = PaymentClient::new(channel, Macaroon::new(&[1; 32], "lnd", Vec::new()));
        let response = client.try_send(SendPaymentRequest::default(), Duration::from_secs(30)).await?;
        Ok(response.is_some())
    }

    /// Sends to a server that reads the request on stream 1, writes one HTTP/2 frame and closes the connection.
    async fn send_and_get(frame: &[u8]) -> Result<bool, Status> {
        const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        const DATA: u8 = 0;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = Endpoint::from_shared(format!("http://{}", listener.local_addr().unwrap())).unwrap();
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(&SETTINGS).await.unwrap();
            let (mut preface, mut header) = ([0; 24], SETTINGS);
            stream.read_exact(&mut preface).await.unwrap();
            while header[3] != DATA {
                stream.read_exact(&mut header).await.unwrap();
                let length = u16::from_be_bytes([header[1], header[2]]);
                stream.read_exact(&mut vec![0; length.into()]).await.unwrap();
            }
            stream.write_all(frame).await.unwrap();
            stream.shutdown().await.unwrap();
            stream
        };
        let channel = PeerChannel::new(endpoint.connect_lazy().map_err(ChannelError::new));
        tokio::join!(is_sent(channel), serve).0
    }

    #[tokio::test]
    async fn a_request_is_unsent_if_the_connection_never_read_it() {
        assert!(!send(false).await.unwrap());
        assert_eq!(send(true).await.unwrap_err().code(), tonic::Code::Cancelled);
    }

    #[tokio::test]
    async fn a_written_request_is_unsent_only_if_a_graceful_goaway_excludes_its_stream() {
        let go_away =
            |last_stream: u8, error: u8| [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, last_stream, 0, 0, 0, error];
        let reset_stream = [0, 0, 4, 3, 0, 0, 0, 0, 1, 0, 0, 0, 0];
        assert!(!send_and_get(&go_away(0, 0)).await.unwrap());
        for frame in [&go_away(1, 0)[..], &go_away(0, 2), &reset_stream, &[]] {
            assert!(!is_refusal(&send_and_get(frame).await.unwrap_err()), "{frame:?}");
        }
    }
}
