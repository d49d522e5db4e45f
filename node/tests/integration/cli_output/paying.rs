//! Tests `muxcli pay` and `muxcli payment` against two replicas whose responses are scripted.

mod offers;

use super::server::Server;
use super::{assert_golden, assert_stderr, bare, connecting, run, succeeded, text};
use crate::foreign_invoice::foreign_invoice;
use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use mux_proto::lnrpc::Payment;
use mux_proto::lnrpc::payment::PaymentStatus;
use mux_proto::mux::v1::*;
use mux_raft::types::Preimage;
use parking_lot::Mutex;
use prost::Message;
use std::collections::BTreeMap;
use std::process::Output;
use std::sync::Arc;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::Status;
use tonic::server::Grpc;
use tonic::transport::{Identity, ServerTlsConfig};
use tonic_prost::ProstCodec;

const SEND: &str = "SendPaymentV2";
const TRACK: &str = "TrackPaymentV2";
const GET: &str = "GetOutgoingPayment";

/// A message that is already encoded.
#[derive(Clone, Debug, Default)]
struct Encoded(Vec<u8>);

impl Message for Encoded {
    fn encode_raw(&self, buffer: &mut impl bytes::BufMut) {
        buffer.put_slice(&self.0);
    }
    fn merge_field(
        &mut self,
        _: u32,
        _: prost::encoding::WireType,
        _: &mut impl bytes::Buf,
        _: prost::encoding::DecodeContext,
    ) -> Result<(), prost::DecodeError> {
        unreachable!("only responses have this type")
    }
    fn encoded_len(&self) -> usize {
        self.0.len()
    }
    fn clear(&mut self) {
        self.0.clear();
    }
}

/// The response to one call: an error, or a stream that can end with one.
type Reply = Result<Vec<Result<Encoded, Status>>, Status>;

fn reply(message: &impl Message) -> Reply {
    Ok(vec![Ok(Encoded(message.encode_to_vec()))])
}

#[derive(Default)]
struct Script {
    /// The responses of each method, in order. The last one repeats. Other methods return NOT_FOUND.
    replies: BTreeMap<&'static str, Vec<Reply>>,
    /// Each call's replica and method.
    calls: Vec<(u8, String)>,
}

async fn respond(State((replica, script)): State<(u8, Arc<Mutex<Script>>)>, request: Request) -> Response {
    let method = request.uri().path().rsplit('/').next().unwrap().to_owned();
    if method == "GetState" && !script.lock().replies.contains_key("GetState") {
        let announce = tower::service_fn(|_: tonic::Request<()>| {
            let mut response = tonic::Response::new(());
            muxd_front_node::handshake::announce(response.metadata_mut().as_mut());
            std::future::ready(Ok::<_, Status>(response))
        });
        return Grpc::new(ProstCodec::<(), ()>::default()).unary(announce, request).await.into_response();
    }
    let service = tower::service_fn(move |_: tonic::Request<()>| {
        let mut script = script.lock();
        script.calls.push((replica, method.clone()));
        let reply = match script.replies.get_mut(method.as_str()) {
            Some(replies) if replies.len() > 1 => replies.remove(0),
            Some(replies) => replies[0].clone(),
            None => Err(Status::not_found("not found")),
        };
        std::future::ready(reply.map(|items| tonic::Response::new(tokio_stream::iter(items))))
    });
    Grpc::new(ProstCodec::<Encoded, ()>::default()).server_streaming(service, request).await.into_response()
}

/// Starts two replicas that share a script and have the certificate of `files`. Returns their addresses and the script.
async fn start_scripted<const N: usize>(
    files: &Server,
    replies: [(&'static str, Vec<Reply>); N],
) -> (Vec<String>, Arc<Mutex<Script>>) {
    let dir = &files.files.replicas[0].dir;
    let read = |name| std::fs::read(dir.join(name)).unwrap();
    let tls = ServerTlsConfig::new().identity(Identity::from_pem(read("api.pem"), read("api.key")));
    let script = Arc::new(Mutex::new(Script { replies: replies.into(), calls: Vec::new() }));
    let mut addresses = Vec::new();
    for replica in [1, 2] {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        addresses.push(listener.local_addr().unwrap().to_string());
        let routes = axum::Router::new().fallback(respond).with_state((replica, Arc::clone(&script)));
        let mut server = tonic::transport::Server::builder().tls_config(tls.clone()).unwrap();
        tokio::spawn(server.add_routes(routes.into()).serve_with_incoming(TcpListenerStream::new(listener)));
    }
    (addresses, script)
}

/// Runs `muxcli` against two replicas that share a script. Returns its output and its calls.
async fn scripted<const N: usize>(
    arguments: &[&str],
    replies: [(&'static str, Vec<Reply>); N],
) -> (Output, Vec<(u8, String)>) {
    let files = &Server::start().await;
    let (addresses, script) = start_scripted(files, replies).await;
    let mut command =
        connecting(&addresses.join(","), &files.files.api_cert, &files.files.admin_macaroon, arguments);
    // One test waits for the whole timeout, which is too close to the limit of `run`.
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    let calls = std::mem::take(&mut script.lock().calls);
    (output, calls)
}

/// Runs `muxcli pay`, and asserts that it sent the payment at most once.
async fn pay<const N: usize>(
    timeout: &str,
    replies: [(&'static str, Vec<Reply>); N],
) -> (Output, Vec<(u8, String)>) {
    let invoice = foreign_invoice(1, Some(2_500_000));
    let (output, calls) = scripted(&["pay", &invoice, "--yes", "--timeout", timeout], replies).await;
    assert!(calls.iter().filter(|(_, method)| method == SEND).count() <= 1, "{calls:?}");
    (output, calls)
}

fn update(status: PaymentStatus, payment_index: u64) -> Payment {
    let payment_preimage = "ab".repeat(32);
    let payment = Payment { value_msat: 2_500_000, fee_msat: 1_500, payment_preimage, ..Payment::default() };
    Payment { status: status.into(), payment_index, ..payment }
}

fn record(state: OutgoingPaymentState, index: u64) -> OutgoingPayment {
    let attempt = |alias: &str, failure: &str| PaymentAttempt {
        front_node: vec![0xab; 33].into(),
        front_node_alias: alias.into(),
        failure: failure.into(),
    };
    OutgoingPayment {
        hash: vec![0xab; 32].into(),
        index,
        state: state.into(),
        amount_msat: 2_500_000,
        fee_limit_msat: 35_000,
        description: "coffee".into(),
        budget_name: "shop".into(),
        created_at_ms: super::server::NOW_MS,
        failure: if state == OutgoingPaymentState::Failed {
            format!("failure {index}")
        } else {
            String::new()
        },
        attempts: vec![attempt("alice", "no route"), attempt("bob", "")],
        ..OutgoingPayment::default()
    }
}

fn down() -> Reply {
    Err(Status::unavailable("no quorum"))
}

#[track_caller]
fn assert_exit(output: &Output, code: i32, part: &str) {
    assert_eq!(output.status.code(), Some(code), "{}", text(&output.stderr));
    assert_stderr(output, part);
}

#[tokio::test]
async fn a_payment_whose_stream_breaks_is_tracked_at_the_next_replica() {
    let mut broken = reply(&update(PaymentStatus::InFlight, 5)).unwrap();
    broken.push(Err(Status::unavailable("this replica is shutting down")));
    let tracked = vec![reply(&update(PaymentStatus::Succeeded, 5))];
    let (output, calls) = pay("60", [(SEND, vec![Ok(broken)]), (TRACK, tracked)]).await;
    assert_golden("pay.txt", &output);
    assert_eq!(calls, [(1, GET.into()), (1, SEND.into()), (2, TRACK.into())]);
}

#[tokio::test]
async fn an_earlier_failure_or_a_missing_record_is_not_the_outcome_of_a_late_payment() {
    let earlier = reply(&record(OutgoingPaymentState::Failed, 3));
    let tracked = vec![
        reply(&update(PaymentStatus::Failed, 3)),
        Err(Status::not_found("payment isn't initiated")),
        reply(&update(PaymentStatus::Succeeded, 5)),
    ];
    succeeded(pay("60", [(GET, vec![earlier]), (SEND, vec![down()]), (TRACK, tracked)]).await.0);
}

#[tokio::test]
async fn a_payment_that_never_started_can_be_repeated() {
    let (output, _) = pay("60", [(SEND, vec![Err(Status::aborted("outcome unknown"))])]).await;
    assert_exit(&output, 4, "the payment was not started");
}

#[tokio::test]
async fn the_outcome_is_unknown_if_no_replica_can_track_the_payment() {
    let (output, _) = pay("1", [(SEND, vec![down()]), (TRACK, vec![down()])]).await;
    assert_exit(&output, 3, "the payment may still succeed: check it with `muxcli payment show");
}

#[tokio::test]
async fn refusals_and_failures_give_their_reason() {
    use OutgoingPaymentState::{Failed, InFlight, Succeeded};
    let failed = || reply(&update(PaymentStatus::Failed, 5));
    let unknown = || Err(Status::not_found("not found"));
    for (records, sent, code, part) in [
        (vec![down()], failed(), 4, "no quorum"),
        (vec![reply(&record(Succeeded, 3))], failed(), 1, "already paid"),
        (vec![reply(&record(InFlight, 3))], failed(), 3, "an earlier payment"),
        (vec![unknown()], Err(Status::already_exists("invoice is already paid")), 1, "already paid"),
        (vec![unknown()], Err(Status::already_exists("payment is in transition")), 3, "an earlier payment"),
        (vec![unknown()], Err(Status::unknown("invoice expired")), 1, "invoice expired"),
        (vec![unknown(), reply(&record(Failed, 5))], failed(), 1, "nothing was paid: failure 5"),
    ] {
        let (output, calls) = pay("60", [(GET, records), (SEND, vec![sent])]).await;
        assert_exit(&output, code, part);
        assert!(calls.iter().all(|(_, method)| method != TRACK), "{calls:?}");
    }
}

#[tokio::test]
async fn a_payment_is_resolved_as_failed_only_with_a_confirmation() {
    let (hash, preimage) = (Preimage([1; 32]).payment_hash().to_string(), "01".repeat(32));
    for (flags, code, part, is_sent) in [
        (&["--failed"][..], 2, "The application will refund this payment", false),
        (&["--failed", "--yes"], 0, "", true),
        (&["--preimage", &preimage, "--fee", "2sat"], 0, "", true),
        (&["--preimage", &"02".repeat(32)], 2, "does not belong to the payment hash", false),
        (&["--preimage", &preimage, "--failed"], 2, "cannot be used with", false),
        (&[], 2, "--failed", false),
    ] {
        let shown = || vec![reply(&record(OutgoingPaymentState::InFlight, 3))];
        let arguments = [&["payment", "resolve", &hash], flags].concat();
        let (output, calls) = scripted(&arguments, [(GET, shown()), ("ResolvePayment", shown())]).await;
        assert_exit(&output, code, part);
        assert_eq!(calls.iter().any(|(_, method)| method == "ResolvePayment"), is_sent, "{flags:?}");
    }
}

#[tokio::test]
async fn a_reconciliation_needs_the_former_replicas_to_be_stopped() {
    let replies = || [("ReconcilePayments", vec![reply(&ReconcilePaymentsResponse { adopted: 2 })])];
    let (output, calls) = scripted(&["payment", "reconcile"], replies()).await;
    assert_exit(&output, 2, "then pass --former-replicas-stopped");
    assert_eq!(calls, []);
    let (output, _) = scripted(&["payment", "reconcile", "--former-replicas-stopped"], replies()).await;
    assert!(text(&succeeded(output).stdout).ends_with("adopted from the front nodes: 2\n"));
}

#[tokio::test]
async fn payment_status_and_payment_show_match_the_golden_files() {
    let in_doubt =
        OutgoingPayment { doubt: "bob is unreachable".into(), ..record(OutgoingPaymentState::InFlight, 3) };
    let node = |alias: &str| PayingNode {
        alias: alias.into(),
        pub_key: vec![0xab; 33].into(),
        ..Default::default()
    };
    let limits = BudgetLimits {
        payment_max_msat: 5_000_000,
        day_max_msat: 9_000_000,
        fee_base_msat: 10_000,
        fee_ppm: 10_000,
    };
    let status = GetSendingStatusResponse {
        nodes: vec![
            PayingNode {
                connected: true,
                outbound_msat: 70_000_000,
                sendable_msat: 69_000_000,
                exclusive: true,
                ..node("alice")
            },
            PayingNode { in_flight: 1, last_error: "connection refused".into(), ..node("bob") },
        ],
        budgets: vec![Budget {
            root_key_id: 7,
            name: "shop".into(),
            limits: Some(limits),
            spent_msat: 1_001_000,
            reserved_msat: 2_535_000,
            revoked: false,
        }],
        needs_reconciliation: false,
        in_flight: 1,
        in_doubt: vec![in_doubt.clone()],
        succeeded: 1,
        failed: 4,
        sent_msat: 1_000_000,
        largest_payment_msat: 69_000_000,
        fees_msat: 1_000,
        remedy: String::new(),
        headline: None,
    };
    let hash = "ab".repeat(32);
    for (golden, arguments) in [
        ("payment_status.txt", &["payment", "status"][..]),
        ("payment_status.json", &["payment", "status", "--json"]),
        ("payment_show.txt", &["payment", "show", &hash]),
    ] {
        let replies = [("GetSendingStatus", vec![reply(&status)]), (GET, vec![reply(&in_doubt)])];
        assert_golden(golden, &scripted(arguments, replies).await.0);
    }
}

#[tokio::test]
async fn the_completion_script_has_the_payment_commands() {
    let script = text(&succeeded(run(bare(&["completion", "bash"])).await).stdout);
    assert!(
        ["--fee-limit", "--per-day", "--former-replicas-stopped"].iter().all(|flag| script.contains(flag))
    );
}

#[tokio::test]
async fn a_replica_that_is_older_than_the_previous_release_gets_no_request() {
    for (version, is_accepted) in [("0.9.0", false), ("0.10.0", true)] {
        let status = mux_proto::mux::v1::GetStatusResponse { version: version.into(), ..Default::default() };
        let replies = [("GetState", vec![reply(&())]), ("GetStatus", vec![reply(&status)])];
        let (output, calls) = scripted(&["invoice", "add", "5sat"], replies).await;
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(calls.iter().any(|(_, method)| method == "AddInvoice"), is_accepted, "{calls:?}");
        assert_eq!(error.contains("is older than version"), !is_accepted, "{error}");
        assert_eq!(output.status.code(), Some(1), "{error}");
    }
}

#[tokio::test]
async fn the_charts_hook_does_not_take_an_outdated_unready_replica_for_an_outage() {
    let server = Server::start().await;
    let status = GetStatusResponse { version: "0.9.0".into(), ..Default::default() };
    let replies = [("GetState", vec![reply(&())]), ("GetStatus", vec![reply(&status)])];
    let (unready, _) = start_scripted(&server, replies).await;
    // The port is bound but does not listen, like a Service without a ready pod.
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let (rpc, files) = (closed.local_addr().unwrap().to_string(), &server.files);
    // With --allow-without-spare, an outage lets the deployment continue.
    let hook = ["member", "want", "mux-0", "--statefulset", "mux", "--allow-without-spare", "--timeout", "5"];
    let mut command = connecting(&rpc, &files.api_cert, &files.admin_macaroon, &hook);
    command.args(["--unready-rpc", &unready[0], "--former"]).arg(&files.replicas[0].config);
    let output = run(command).await;
    assert_stderr(&output, &format!("the replica at {} is older than version", unready[0]));
    assert_eq!(output.status.code(), Some(1));
}
