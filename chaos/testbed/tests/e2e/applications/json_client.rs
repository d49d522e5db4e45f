//! Calls any RPC by its name, over gRPC, with messages in the JSON format of the REST API.

use crate::support::{SOON, wait_until};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use mux_testbed::cluster::Cluster;
use mux_testbed::lndsim::payee::ForeignInvoice;
use muxd_common::rest::json::{HtmlEscaping, MessageDescriptors};
use muxd_common::rest::read::read;
use prost::Message as _;
use prost_reflect::prost_types::FileDescriptorSet;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use serde_json::{Value, json};
use std::path::Path;
use std::sync::LazyLock;
use tokio::time::timeout;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};
use tonic::{Request, Status, Streaming};

static DESCRIPTORS: LazyLock<MessageDescriptors> = LazyLock::new(|| {
    let mut files = FileDescriptorSet::decode(mux_proto::DESCRIPTORS).unwrap();
    files.file.retain(|file| file.package() == "lnmux");
    files.merge(mux_proto::LND_DESCRIPTORS).unwrap();
    MessageDescriptors::new(&files.encode_to_vec()).unwrap()
});

/// Returns the value of a string field or a 64-bit integer field.
#[track_caller]
pub(crate) fn text(field: &Value) -> &str {
    field.as_str().unwrap()
}

/// Returns the value of a bytes field.
pub(super) fn bytes_of(field: &Value) -> Vec<u8> {
    BASE64_STANDARD.decode(text(field)).unwrap()
}

pub(crate) struct JsonClient {
    channel: Channel,
    /// A macaroon in hexadecimal, or a console token.
    credential: String,
}

impl JsonClient {
    /// Returns a client of the first replica that sends the macaroon in this file.
    pub(crate) fn new(cluster: &Cluster, macaroon: &Path) -> Self {
        Self { channel: channel(cluster, 0), credential: hex::encode(std::fs::read(macaroon).unwrap()) }
    }

    /// Returns a client with the same credential and a new connection to this replica.
    pub(crate) fn at_replica(&self, cluster: &Cluster, at: usize) -> Self {
        Self { channel: channel(cluster, at), credential: self.credential.clone() }
    }

    /// Returns a client that sends the macaroon of an `ApplicationCredential`.
    pub(super) fn with_credential(&self, credential: &Value) -> Self {
        self.with_token(&hex::encode(bytes_of(&credential["macaroon"])))
    }

    pub(super) fn with_token(&self, token: &str) -> Self {
        Self { channel: self.channel.clone(), credential: token.to_owned() }
    }

    /// Starts a call. On the wire, a unary call is a stream of one message.
    pub(super) async fn start(&self, rpc: &str, request: &str) -> Call {
        let method = DESCRIPTORS.method(rpc).unwrap_or_else(|| panic!("unknown RPC {rpc}"));
        let message =
            read(&method.input(), request.as_bytes()).unwrap_or_else(|error| panic!("{rpc}: {error:#}"));
        let mut request = Request::new(message);
        request.metadata_mut().insert("macaroon", self.credential.parse().unwrap());
        let mut grpc = Grpc::new(self.channel.clone());
        grpc.ready().await.unwrap();
        let response =
            grpc.server_streaming(request, format!("/{rpc}").parse().unwrap(), JsonCodec(method.output()));
        let response =
            timeout(SOON, Box::pin(response)).await.unwrap_or_else(|_| panic!("{rpc} does not respond"));
        match response {
            Ok(response) => Call { stream: Some(response.into_inner()), ..Call::default() },
            Err(status) => Call { status: describe(&status), ..Call::default() },
        }
    }

    /// Returns a call's first message.
    pub(crate) async fn call(&self, rpc: &str, request: Value) -> Value {
        let call = self.expect(rpc, request, "{\"").await;
        serde_json::from_str(&call.messages[0]).unwrap()
    }

    /// Pays a new invoice of a node outside the cluster, once the replica reaches its paying nodes.
    pub(crate) async fn pay_out(&self) {
        wait_until("the replica reaches its paying nodes", || async {
            let status = self.call("mux.v1.SendingService/GetSendingStatus", json!({})).await;
            status["nodes"].as_array()?.iter().all(|node| node["connected"] == true).then_some(())
        })
        .await;
        let payout = ForeignInvoice::fresh(100_000).encode();
        let request = json!({ "payment_request": payout, "fee_limit_sat": 5, "no_inflight_updates": true });
        let paid = self.call("routerrpc.Router/SendPaymentV2", request).await;
        assert_eq!(paid["status"], "SUCCEEDED", "{paid}");
    }

    /// Makes a call, and asserts that a message or the status contains `part`.
    pub(crate) async fn expect(&self, rpc: &str, request: Value, part: &str) -> Call {
        let mut call = self.start(rpc, &request.to_string()).await;
        assert!(call.reaches(part).await, "{rpc} {request}: expected {part}, got {call}");
        call
    }
}

fn channel(cluster: &Cluster, at: usize) -> Channel {
    let certificate = Certificate::from_pem(std::fs::read(&cluster.tls_cert).unwrap());
    let tls = ClientTlsConfig::new().ca_certificate(certificate).domain_name("localhost");
    let endpoint = Endpoint::from_shared(format!("https://{}", cluster.replicas[at].grpc)).unwrap();
    endpoint.tls_config(tls).unwrap().connect_lazy()
}

/// What a call has returned so far.
#[derive(Default)]
pub(crate) struct Call {
    pub(super) messages: Vec<String>,
    /// The code, a colon and the message. Empty until the call has ended.
    pub(super) status: String,
    stream: Option<Streaming<String>>,
}

impl Call {
    /// Reads until a message or the status contains `part`. Returns false if the call ends or stalls first.
    pub(super) async fn reaches(&mut self, part: &str) -> bool {
        while !self.messages.iter().chain([&self.status]).any(|text| text.contains(part)) {
            if !self.read().await {
                return false;
            }
        }
        true
    }

    /// Reads to the end, and returns the status code, which is empty if the call stalls.
    pub(super) async fn finish(&mut self) -> &str {
        while self.read().await {}
        self.status.split(':').next().unwrap()
    }

    async fn read(&mut self) -> bool {
        let Some(stream) = &mut self.stream else { return false };
        let Ok(next) = timeout(SOON, stream.message()).await else { return false };
        match next.and_then(|message| message.ok_or_else(|| Status::ok(""))) {
            Ok(message) => self.messages.push(message),
            Err(status) => (self.status, self.stream) = (describe(&status), None),
        }
        true
    }
}

impl std::fmt::Display for Call {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.1500} {}", self.messages.join(" "), self.status)
    }
}

fn describe(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

/// Encodes any request, and decodes responses of one type to JSON.
#[derive(Clone)]
struct JsonCodec(MessageDescriptor);

impl Codec for JsonCodec {
    type Encode = DynamicMessage;
    type Decode = String;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        self.clone()
    }

    fn decoder(&mut self) -> Self {
        self.clone()
    }
}

impl Encoder for JsonCodec {
    type Item = DynamicMessage;
    type Error = Status;

    fn encode(&mut self, message: DynamicMessage, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.encode(buffer).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for JsonCodec {
    type Item = String;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<String>, Status> {
        let (message, mut json) = (DynamicMessage::decode(self.0.clone(), buffer).unwrap(), String::new());
        DESCRIPTORS.write(&message, HtmlEscaping::Plain, &mut json);
        Ok(Some(json))
    }
}
