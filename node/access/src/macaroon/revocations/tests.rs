use super::lease::RENEWED_FOR;
use super::*;
use axum::body::Body;
use mux_raft::consensus::{Committed, ProposeError, RaftStatus, StateCell};
use mux_raft::local::{LocalConsensus, SimulatedOutcome};
use mux_raft::machine::cluster::credential_key::KeyPhase;
use mux_raft::machine::cluster::definition::DefinitionCommand::SetCredentialKey;
use mux_raft::machine::{Command, RequestId};
use mux_raft::members::{MemberChange, MemberChanged, MemberError, MemberView};
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until};
use tonic::Code;
use tower::ServiceExt as _;

const KEY: u64 = 7;
const SETTLE: &str = "/invoicesrpc.Invoices/SettleInvoice";
const STATELESS: &str = "/mux.v1.InvoiceService/AddInvoice";
const REMOVE_MEMBER: &str = "/mux.v1.ClusterService/RemoveMember";

/// RPCs that change nothing through the leader, at least with some arguments and for the admin token.
const NO_WRITES: [&str; 11] = [
    STATELESS,
    "/mux.v1.ClusterService/GetStatus",
    "/mux.v1.ClusterService/SaveBackup",
    "/mux.v1.ClusterService/FoundCluster",
    "/mux.v1.ClusterService/Drain",
    "/mux.v1.ConsoleService/ListWebhookFailures",
    "/mux.v1.InvoiceService/SubscribeEvents",
    "/lnrpc.Lightning/SubscribeChannelEvents",
    "/lnrpc.Lightning/SignMessage",
    "/lnrpc.Lightning/LookupInvoice",
    "/routerrpc.Router/SendPaymentV2",
];

const ADMIN_TOKEN: RevocableKey = RevocableKey {
    id: None,
    application: None,
    credential_key: 0,
    is_revocable: false,
    style: ErrorStyle::Own,
};

/// A follower that needs `lag` to apply the command that it has missed, once it reaches the leader.
struct Follower {
    local: LocalConsensus,
    missed: Command,
    lag: Duration,
    read_index: AtomicU64,
    /// The number of read barriers that were started.
    barriers: AtomicU64,
}

#[tonic::async_trait]
impl Consensus for Follower {
    async fn read_barrier(&self) -> Result<u64, ProposeError> {
        self.barriers.fetch_add(1, Ordering::Relaxed);
        self.read_index.store(self.local.read_barrier().await? + 1, Ordering::Relaxed);
        sleep(self.lag).await;
        Ok(self.local.commit(self.missed.clone(), None).at.index)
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

impl Follower {
    fn new(missed: Command, lag_ms: u64) -> Arc<Self> {
        let (local, lag) = (LocalConsensus::new(1, 0), Duration::from_millis(lag_ms));
        local.commit(Command::raise_feature_level(), None);
        Arc::new(Self { local, missed, lag, read_index: AtomicU64::new(0), barriers: AtomicU64::new(0) })
    }

    fn after_revocation(lag_ms: u64) -> Arc<Self> {
        Self::new(Command::SetRootKey { id: KEY, revoked: true }, lag_ms)
    }

    async fn barriers_within(&self, period: Duration) -> u64 {
        let before = self.barriers.load(Ordering::Relaxed);
        sleep(period).await;
        self.barriers.load(Ordering::Relaxed) - before
    }

    fn after_rotation(lag_ms: u64) -> Arc<Self> {
        Self::new(
            SetCredentialKey(KeyPhase { number: 1, fingerprint: [1; 16], overlaps: false }).into(),
            lag_ms,
        )
    }
}

fn api(follower: Arc<Follower>) -> axum::Router {
    let revocations = Arc::new(Revocations::new(follower));
    axum::Router::new()
        .fallback(async || ())
        .layer(axum::middleware::from_fn_with_state(revocations, check_revocation))
}

/// Returns the API of a follower that has missed the revocation of [`KEY`].
fn replica(weather: SimulatedOutcome, lag_ms: u64) -> axum::Router {
    let follower = Follower::after_revocation(lag_ms);
    follower.local.set_weather(weather);
    api(follower)
}

fn root_key(id: u64) -> RevocableKey {
    RevocableKey { id: Some(id), is_revocable: true, ..ADMIN_TOKEN }
}

async fn call(replica: &axum::Router, path: &str, id: u64) -> Code {
    call_with(replica, path, root_key(id)).await
}

async fn call_with(replica: &axum::Router, path: &str, key: RevocableKey) -> Code {
    status(replica, path, key).await.code()
}

async fn status(replica: &axum::Router, path: &str, key: RevocableKey) -> Status {
    let request = http::Request::post(path).header("grpc-timeout", "5S");
    let request = request.extension(key).body(Body::empty()).unwrap();
    let response = replica.clone().oneshot(request).await.unwrap();
    Status::from_header_map(response.headers()).unwrap_or_else(|| Status::ok(""))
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
async fn a_replica_that_missed_a_rotation_writes_nothing_for_the_old_admin_token() {
    for (lag_ms, code) in [(1_000, Code::Unauthenticated), (60_000, Code::Unavailable)] {
        for path in [SETTLE, REMOVE_MEMBER, "/lnrpc.Lightning/BakeMacaroon"] {
            let replica = api(Follower::after_rotation(lag_ms));
            assert_eq!(call_with(&replica, path, ADMIN_TOKEN).await, code, "{path}");
        }
        let revocations = Revocations::new(Follower::after_rotation(lag_ms));
        assert!(revocations.admit_write(ADMIN_TOKEN, Duration::from_secs(5)).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_learns_of_a_rotation_during_a_call_withholds_the_response() {
    for path in NO_WRITES {
        let follower = Follower::after_rotation(0);
        let revocations = Arc::new(Revocations::new(follower.clone()));
        let catch_up = move || {
            follower.local.commit(follower.missed.clone(), None);
            std::future::ready(())
        };
        let replica = axum::Router::new()
            .fallback(catch_up)
            .layer(axum::middleware::from_fn_with_state(revocations, check_revocation));
        assert_eq!(call_with(&replica, path, ADMIN_TOKEN).await, Code::Unauthenticated, "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_first_call_and_one_after_an_idle_period_wait_for_a_barrier() {
    for (key, lease) in [(root_key(KEY + 1), REVOCATION_LEASE), (ADMIN_TOKEN, ROTATION_LEASE)] {
        // Two round trips of 70 ms.
        let replica = replica(SimulatedOutcome::Fair, 140);
        let waits_after = async |pause: Duration| {
            sleep(pause).await;
            let started = Instant::now();
            assert_eq!(call_with(&replica, SETTLE, key).await, Code::Ok);
            !started.elapsed().is_zero()
        };
        assert!(waits_after(Duration::ZERO).await);
        // The short pauses put a call at every moment between two renewals.
        let pauses = [Duration::from_secs(60); 2].into_iter().chain([Duration::from_millis(7); 400]);
        for pause in pauses {
            assert!(!waits_after(pause).await, "{key:?} after {pause:?}");
        }
        assert!(waits_after(RENEWED_FOR + lease).await);
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_writes_of_the_admin_token_wait_on_a_replica_that_is_behind_or_has_no_quorum() {
    let late = "timed out confirming with a quorum that this replica is up to date";
    for (weather, why) in [(SimulatedOutcome::Fair, late), (SimulatedOutcome::NoQuorum, "no quorum")] {
        let (replica, started) = (replica(weather, 60_000), Instant::now());
        for path in NO_WRITES {
            assert_eq!(call_with(&replica, path, ADMIN_TOKEN).await, Code::Ok, "{path}");
        }
        assert_eq!(started.elapsed(), Duration::ZERO);
        let refusal = status(&replica, SETTLE, ADMIN_TOKEN).await;
        assert_eq!((refusal.code(), refusal.message()), (Code::Unavailable, why));
    }
}

#[tokio::test(start_paused = true)]
async fn a_lease_counts_from_the_start_of_its_barrier_and_expires_if_renewals_fail() {
    for (key, lease) in [(root_key(KEY + 1), REVOCATION_LEASE), (ADMIN_TOKEN, ROTATION_LEASE)] {
        let follower = Follower::after_revocation(50);
        let (replica, started) = (api(Arc::clone(&follower)), Instant::now());
        assert_eq!(call_with(&replica, SETTLE, key).await, Code::Ok);
        // The first renewal has started, and succeeds later.
        let renewed = started + lease * 2 / 5;
        sleep_until(renewed + Duration::from_millis(10)).await;
        follower.local.set_weather(SimulatedOutcome::AnswerLost);
        sleep_until(renewed + lease - Duration::from_millis(10)).await;
        assert_eq!(call_with(&replica, SETTLE, key).await, Code::Ok);
        sleep_until(renewed + lease + Duration::from_millis(10)).await;
        assert_eq!(call_with(&replica, SETTLE, key).await, Code::Unavailable);
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_is_unavailable_despite_a_valid_lease_once_the_quorum_is_known_to_be_lost() {
    let follower = Follower::after_revocation(0);
    let replica = api(Arc::clone(&follower));
    assert_eq!(call_with(&replica, SETTLE, ADMIN_TOKEN).await, Code::Ok);
    follower.local.set_weather(SimulatedOutcome::NoQuorum);
    assert_eq!(call_with(&replica, SETTLE, ADMIN_TOKEN).await, Code::Unavailable);
}

#[tokio::test(start_paused = true)]
async fn the_renewal_ends_without_a_quorum_or_after_one_failed_barrier_until_the_next_call() {
    let follower = Follower::after_revocation(0);
    let replica = api(Arc::clone(&follower));
    // With `AnswerLost`, barriers fail although the replica believes that it has a quorum.
    for (weather, barriers) in [(SimulatedOutcome::NoQuorum, 0), (SimulatedOutcome::AnswerLost, 1)] {
        follower.local.set_weather(SimulatedOutcome::Fair);
        assert_eq!(call(&replica, SETTLE, KEY + 1).await, Code::Ok);
        assert_eq!(follower.barriers_within(Duration::from_millis(1_050)).await, 10);
        follower.local.set_weather(weather);
        assert_eq!(follower.barriers_within(RENEWED_FOR).await, barriers);
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_or_dropped_api_starts_no_barrier() {
    let follower = Follower::after_revocation(0);
    let replica = api(Arc::clone(&follower));
    assert_eq!(call(&replica, SETTLE, KEY + 1).await, Code::Ok);
    sleep(RENEWED_FOR + REVOCATION_LEASE).await;
    assert_eq!(follower.barriers_within(RENEWED_FOR).await, 0);
    assert_eq!(call(&replica, SETTLE, KEY + 1).await, Code::Ok);
    drop(replica);
    assert_eq!(follower.barriers_within(RENEWED_FOR).await, 0);
    assert_eq!(Arc::strong_count(&follower), 1, "the renewal keeps the replica alive");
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
