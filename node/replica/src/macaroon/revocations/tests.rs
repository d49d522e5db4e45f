use super::*;
use axum::body::Body;
use mux_raft::consensus::{Committed, ProposeError, RaftStatus, StateCell};
use mux_raft::local::{LocalConsensus, SimulatedOutcome};
use mux_raft::machine::{Command, RequestId};
use mux_raft::members::{MemberChange, MemberChanged, MemberError, MemberView};
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;
use tokio::time::sleep;
use tonic::Code;
use tower::ServiceExt as _;

const KEY: u64 = 7;
const SETTLE: &str = "/invoicesrpc.Invoices/SettleInvoice";
const STATELESS: &str = "/lnmux.Service/AddInvoice";

/// A follower that needs `lag` to apply the revocation of [`KEY`] once it reaches the leader.
struct Follower {
    local: LocalConsensus,
    lag: Duration,
    read_index: AtomicU64,
}

#[tonic::async_trait]
impl Consensus for Follower {
    async fn read_barrier(&self) -> Result<u64, ProposeError> {
        self.read_index.store(self.local.read_barrier().await? + 1, Ordering::Relaxed);
        sleep(self.lag).await;
        Ok(self.local.commit(Command::SetRootKey { id: KEY, revoked: true }, None).at.index)
    }
    fn last_read_index(&self) -> u64 {
        self.read_index.load(Ordering::Relaxed)
    }
    fn state(&self) -> &StateCell {
        self.local.state()
    }
    fn status(&self) -> watch::Receiver<RaftStatus> {
        self.local.status()
    }
    async fn propose(&self, command: Command, id: Option<RequestId>) -> Result<Committed, ProposeError> {
        self.local.propose(command, id).await
    }
    async fn transfer_leader(&self, to: Option<u64>) -> Result<u64, ProposeError> {
        self.local.transfer_leader(to).await
    }
    async fn members(&self) -> Result<Vec<MemberView>, ProposeError> {
        self.local.members().await
    }
    async fn change_members(&self, change: MemberChange) -> Result<MemberChanged, MemberError> {
        self.local.change_members(change).await
    }
    fn leave(&self) {}
}

fn replica(weather: SimulatedOutcome, lag_ms: u64) -> axum::Router {
    let local = LocalConsensus::new(1, 0);
    local.set_weather(weather);
    let follower = Follower { local, lag: Duration::from_millis(lag_ms), read_index: AtomicU64::new(0) };
    let revocations = Arc::new(Revocations::new(Arc::new(follower)));
    axum::Router::new()
        .fallback(async || ())
        .layer(axum::middleware::from_fn_with_state(revocations, check_revocation))
}

fn root_key(id: u64) -> RevocableKey {
    RevocableKey {
        id: Some(id),
        application: None,
        credential_key: 0,
        needs_barrier: true,
        style: ErrorStyle::Own,
    }
}

async fn call(replica: &axum::Router, path: &str, id: u64) -> Code {
    let request = http::Request::post(path).header("grpc-timeout", "5S");
    let request = request.extension(root_key(id)).body(Body::empty()).unwrap();
    let response = replica.clone().oneshot(request).await.unwrap();
    Status::from_header_map(response.headers()).map_or(Code::Ok, |status| status.code())
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_is_behind_does_not_accept_a_revoked_macaroon() {
    for path in [SETTLE, STATELESS] {
        for (lag_ms, code) in [(100, Code::Unauthenticated), (60_000, Code::Unavailable)] {
            let replica = replica(SimulatedOutcome::Fair, lag_ms);
            sleep(STARTUP).await;
            assert_eq!(call(&replica, path, KEY).await, code, "{path}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn one_barrier_serves_calls_until_its_lease_expires() {
    let replica = replica(SimulatedOutcome::Fair, 100);
    for (pause, waits) in [(Duration::ZERO, true), (Duration::ZERO, false), (REVOCATION_LEASE, true)] {
        sleep(pause).await;
        let started = Instant::now();
        assert_eq!(call(&replica, SETTLE, KEY + 1).await, Code::Ok);
        assert_eq!(!started.elapsed().is_zero(), waits);
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_only_stateless_invoice_calls_pass_the_revocation_check() {
    let replica = replica(SimulatedOutcome::NoQuorum, 0);
    assert_eq!(call(&replica, STATELESS, KEY).await, Code::Unavailable, "the leader may still connect");
    sleep(STARTUP).await;
    assert_eq!(call(&replica, STATELESS, KEY).await, Code::Ok);
    assert_eq!(call(&replica, SETTLE, KEY).await, Code::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn a_request_whose_body_completes_after_the_revocation_is_refused() {
    async fn read_request(body: Body) -> Response {
        match axum::body::to_bytes(body, 1).await {
            Ok(_) => Response::new(Body::empty()),
            Err(error) => Status::from_error(Box::new(error)).into_http(),
        }
    }

    for (revoked, expected) in [(KEY, Code::Unauthenticated), (KEY + 1, Code::Ok)] {
        let local = Arc::new(LocalConsensus::new(1, 0));
        let revocations = Arc::new(Revocations::new(local.clone()));
        let replica: axum::Router = axum::Router::new()
            .fallback(read_request)
            .layer(axum::middleware::from_fn_with_state(revocations, check_revocation));
        let late_end = futures::stream::unfold(local, move |local| async move {
            local.commit(Command::SetRootKey { id: revoked, revoked: true }, None);
            sleep(REVOCATION_LEASE).await;
            None::<(Result<Vec<u8>, Status>, Arc<LocalConsensus>)>
        });
        let key = root_key(KEY);
        let request = http::Request::post(SETTLE).extension(key).body(Body::from_stream(late_end)).unwrap();
        let response = replica.oneshot(request).await.unwrap();
        let code = Status::from_header_map(response.headers()).map_or(Code::Ok, |status| status.code());
        assert_eq!(code, expected);
    }
}
