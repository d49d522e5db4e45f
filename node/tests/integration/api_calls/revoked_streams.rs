//! A revocation ends the open calls of its root key, and no others.

use super::server::{Server, ServerOptions, soon};
use mux_proto::lnmux::WaitForInvoiceFinalStatusRequest;
use mux_proto::lnmux::service_client::ServiceClient;
use mux_proto::mux::v1::SubscribeEventsRequest;
use mux_proto::mux::v1::invoice_service_client::InvoiceServiceClient;
use mux_raft::machine::Command;
use muxd_replica::macaroon::{Bakery, Standard};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tonic::{Code, Request};

const LEAKED: u64 = 21;
const KEPT: u64 = 22;

fn macaroon(server: &Server, root_key: u64) -> String {
    hex::encode(
        Bakery::new(&server.keys).bake(root_key, &Standard::Invoice.permissions(), &[1; 16]).to_bytes(),
    )
}

fn with<T>(server: &Server, root_key: u64, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("macaroon", macaroon(server, root_key).parse().unwrap());
    request
}

async fn read_until(connection: &mut (impl AsyncRead + Unpin), end: &[u8]) {
    let mut read = Vec::new();
    while !read.ends_with(end) {
        let byte = soon(connection.read_u8()).await;
        read.push(byte.unwrap_or_else(|error| panic!("{error} after {}", String::from_utf8_lossy(&read))));
    }
}

#[tokio::test]
async fn revoking_a_root_key_closes_its_grpc_stream_before_the_next_event() {
    let server = Server::start().await;
    let mut client = InvoiceServiceClient::new(server.channel().await);
    let mut subscribe = async |root_key| {
        let request = with(&server, root_key, SubscribeEventsRequest::default());
        client.subscribe_events(request).await.unwrap().into_inner()
    };
    let (mut leaked, mut kept) = (subscribe(LEAKED).await, subscribe(KEPT).await);
    server.run(Command::SetRootKey { id: LEAKED, revoked: true });
    server.add_and_pay().await;
    let refusal = soon(leaked.message()).await.unwrap_err();
    assert_eq!(refusal.code(), Code::Unauthenticated, "{refusal}");
    assert!(soon(kept.message()).await.unwrap().is_some());
}

#[tokio::test]
async fn revoking_a_root_key_fails_a_call_that_waits_for_a_payment() {
    let server = Server::start_with(ServerOptions { auto_settle: true, ..ServerOptions::default() }).await;
    let hash = server.add_and_pay().await.hash;
    let mut client = ServiceClient::new(server.channel().await);
    let request = with(&server, LEAKED, WaitForInvoiceFinalStatusRequest { hash });
    let revoke = async {
        // A complete call on a new connection gives the first call time to arrive.
        server.add(1_000).await;
        server.run(Command::SetRootKey { id: LEAKED, revoked: true });
    };
    let (answer, ()) = tokio::join!(soon(client.wait_for_invoice_final_status(request)), revoke);
    assert_eq!(answer.unwrap_err().code(), Code::Unauthenticated);
}

#[tokio::test]
async fn revoking_a_root_key_closes_rest_and_websocket_streams_with_an_error() {
    const UPGRADE: &str = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n\
                           Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n";
    const LAST_CHUNK: &[u8] = b"\r\n0\r\n\r\n";
    const CLOSE_FRAME: &[u8] = &[0x88, 2];
    let server = Server::start().await;
    // Each stream starts with the second invoice, which shows that it is open.
    server.add(1_000).await;
    server.add(2_000).await;
    let mut streams = Vec::new();
    for (headers, end) in [("", LAST_CHUNK), (UPGRADE, CLOSE_FRAME)] {
        let mut connection = server.connect(&["http/1.1"]).await;
        let request = format!(
            "GET /v1/invoices/subscribe?add_index=1 HTTP/1.1\r\nHost: localhost\r\n\
             Grpc-Metadata-macaroon: {}\r\n{headers}\r\n",
            macaroon(&server, LEAKED)
        );
        connection.write_all(request.as_bytes()).await.unwrap();
        read_until(&mut connection, b"{\"result\":").await;
        streams.push((connection, end));
    }
    server.run(Command::SetRootKey { id: LEAKED, revoked: true });
    for (mut connection, end) in streams {
        read_until(&mut connection, b"root key with id 21").await;
        read_until(&mut connection, end).await;
    }
}
