use super::*;
use crate::macaroon::{Admission, Revocations, calls, check_revocation};
use axum::Router;
use axum::body::{Body, Bytes};
use axum::response::Response;
use http_body_util::BodyExt as _;
use mux_proto::lnrpc::{BakeMacaroonRequest, CheckMacPermRequest, MacaroonPermission};
use mux_raft::clock::SystemClock;
use mux_raft::local::{LocalConsensus, SimulatedOutcome};
use mux_raft::machine::applications::{ApplicationCommand, ApplicationSettings, NewRootKey};
use mux_raft::machine::{Command, Reply};
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_replica::macaroon::{Bakery, Caller, Macaroon, Permission};
use std::num::NonZeroU32;
use std::time::Duration;
use tonic::Code;
use tower::ServiceExt as _;

const SHOP: ApplicationId = ApplicationId(NonZeroU32::MIN);
const OTHER: ApplicationId = ApplicationId(NonZeroU32::MAX);
const KEY: u64 = 7;
const INFO: &str = "/lnmux.Service/GetInfo";
const CALLER: Caller = Caller { address: None, now_ms: 0 };

fn keys() -> ClusterKeys {
    ClusterKeys::derive(&ClusterSeed::from_bytes([1; 32]))
}

fn bakery() -> Bakery {
    Bakery::new(&keys())
}

fn macaroon(id: ApplicationId, key: u64) -> Macaroon {
    bakery().bake_application(id, key, &Permission::of_application(), &[0; 16])
}

fn admission() -> Admission {
    Admission::by_macaroon(bakery(), Arc::new(|_| false), Arc::new(SystemClock::new()))
}

fn rotation(id: u64) -> ApplicationCommand {
    let key = NewRootKey { id, application: Some(SHOP), revoke_others: true, ..NewRootKey::default() };
    ApplicationCommand::PutRootKey(key)
}

/// The access control of a cluster with one application. An admitted call gets a stream that never ends.
struct Replica {
    local: Arc<LocalConsensus>,
    api: Router,
}

impl Replica {
    fn new(admission: Admission) -> Self {
        let local = Arc::new(LocalConsensus::new(1, 0));
        local.commit(Command::raise_feature_level(), None);
        let gate = Arc::new(ApplicationGate::new(local.clone()));
        let handler = move |mut request: Request<Body>| {
            let caller = *request.extensions().get::<ApplicationCaller>().unwrap();
            let endless = Body::from_stream(futures::stream::pending::<Result<Bytes, Status>>());
            std::future::ready(match gate.admit(caller, &mut request) {
                Ok(()) => Response::new(endless),
                Err(refusal) => refusal.into_http::<Body>(),
            })
        };
        let revocations = Arc::new(Revocations::new(local.clone()));
        let revocations = axum::middleware::from_fn_with_state(revocations, check_revocation);
        let this = Self { local, api: Router::new().fallback(handler).layer(revocations).layer(admission) };
        this.run(ApplicationCommand::Add { id: SHOP, name: "shop".into(), settings: Default::default() });
        this.run(rotation(KEY));
        this
    }

    fn run(&self, command: ApplicationCommand) {
        assert_eq!(self.local.commit(Command::Application(Box::new(command)), None).reply, Reply::Done);
    }

    async fn call(&self, macaroon: &Macaroon, path: &str) -> Response {
        let request = Request::post(path).header("macaroon", hex::encode(macaroon.to_bytes()));
        self.api.clone().oneshot(request.body(Body::empty()).unwrap()).await.unwrap()
    }

    async fn code(&self, macaroon: &Macaroon, path: &str) -> Code {
        Status::from_header_map(self.call(macaroon, path).await.headers())
            .map_or(Code::Ok, |status| status.code())
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_registered_key_of_a_known_application_is_admitted() {
    assert_eq!(Replica::new(admission()).code(&macaroon(SHOP, KEY), INFO).await, Code::Unauthenticated);
    let replica = Replica::new(admission().with_applications());
    for path in [INFO, rpc::LOGIN] {
        assert_eq!(replica.code(&macaroon(SHOP, KEY), path).await, Code::Ok);
        for (id, key) in [(OTHER, KEY), (SHOP, KEY + 1), (SHOP, 0)] {
            assert_eq!(replica.code(&macaroon(id, key), path).await, Code::Unauthenticated, "{id} {key}");
        }
    }
    replica.local.set_weather(SimulatedOutcome::NoQuorum);
    assert_eq!(replica.code(&macaroon(SHOP, KEY + 1), INFO).await, Code::Unavailable, "it may be new");
}

#[tokio::test(start_paused = true)]
async fn a_key_rotation_or_a_removal_closes_the_applications_open_streams() {
    for command in [rotation(KEY + 1), ApplicationCommand::Remove { id: SHOP }] {
        let replica = Replica::new(admission().with_applications());
        let stream = replica.call(&macaroon(SHOP, KEY), "/mux.v1.InvoiceService/SubscribeEvents").await;
        replica.run(command);
        let ended = tokio::time::timeout(Duration::from_secs(1), stream.into_body().collect()).await;
        let status = Status::from_header_map(ended.unwrap().unwrap().trailers().unwrap()).unwrap();
        assert_eq!(status.code(), Code::Unauthenticated);
    }
}

#[tokio::test(start_paused = true)]
async fn a_privilege_permits_only_its_own_group_of_calls() {
    const DRAIN: &str = "/mux.v1.ClusterService/Drain";
    let (replica, shop) = (Replica::new(admission().with_applications()), macaroon(SHOP, KEY));
    assert_eq!(replica.code(&shop, DRAIN).await, Code::PermissionDenied);
    let settings =
        ApplicationSettings { privileges: [Privilege::Administration].into(), ..Default::default() };
    replica.run(ApplicationCommand::Configure { id: SHOP, settings });
    assert_eq!(replica.code(&shop, DRAIN).await, Code::Ok);
    for closed in [
        "WebhookService/AddWebhook",
        "ClusterService/SaveBackup",
        "ClusterService/AddFrontNode",
        "ApplicationService/UpdateApplication",
        "NewService/Call",
    ] {
        assert_eq!(
            replica.code(&shop, &format!("/mux.v1.{closed}")).await,
            Code::PermissionDenied,
            "{closed}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_call_rate_limit_never_refuses_payment_settle_or_cancel_calls() {
    let (replica, shop) = (Replica::new(admission().with_applications()), macaroon(SHOP, KEY));
    let settings = ApplicationSettings { calls_per_second_max: Some(1), ..Default::default() };
    replica.run(ApplicationCommand::Configure { id: SHOP, settings });
    for code in [Code::Ok, Code::Ok, Code::ResourceExhausted] {
        assert_eq!(replica.code(&shop, INFO).await, code);
    }
    let urgent = ["/SendPayment", "/TrackPayment", "/ListPayments", "/SettleInvoice", "/CancelInvoice"];
    for rpc in rpc::RPCS.iter().filter(|rpc| urgent.iter().any(|method| rpc.path.contains(method))) {
        assert_eq!(replica.code(&shop, rpc.path).await, Code::Ok, "{}", rpc.path);
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(replica.code(&shop, INFO).await, Code::Ok);
}

#[tokio::test]
async fn a_permission_check_accepts_only_macaroons_of_the_callers_scope() {
    let shop =
        Replica::new(admission()).local.state().read(|state| state.applications.application(SHOP).cloned());
    let cluster_wide = bakery().bake(KEY, &Permission::of_application(), &[0; 16]);
    for (checked, method, expected) in [
        (cluster_wide, INFO, [true, false]),
        (macaroon(SHOP, KEY), INFO, [false, true]),
        (macaroon(SHOP, KEY), "/lnrpc.Lightning/SignMessage", [false, false]),
        (macaroon(OTHER, KEY), INFO, [false, false]),
    ] {
        let request = CheckMacPermRequest {
            macaroon: checked.to_bytes().to_vec().into(),
            full_method: method.into(),
            check_default_perms_from_full_method: true,
            ..Default::default()
        };
        let valid = [None, shop.as_ref()]
            .map(|scope| calls::check_permissions(scope, &bakery(), &request, &CALLER, &|_| false).is_ok());
        assert_eq!(valid, expected, "{method}");
    }
}

#[test]
fn a_baked_macaroon_keeps_the_callers_application_and_gains_no_right_to_pay() {
    for (may_pay, entity, action, expected) in [
        (true, "offchain", "write", Some(SHOP.budget_key())),
        (false, "offchain", "write", None),
        (true, "uri", "/routerrpc.Router/SendPaymentV2", None),
    ] {
        let baker = ApplicationCaller { id: SHOP, root_key: KEY, may_pay, style: ErrorStyle::Lnd };
        let permissions = vec![MacaroonPermission { entity: entity.into(), action: action.into() }];
        let request = BakeMacaroonRequest { permissions, root_key_id: KEY, allow_external_permissions: true };
        let baked = calls::bake_as(baker, &bakery(), &request, &|_| false, &[0; 16]).unwrap();
        let grant = bakery().verify(&baked.to_bytes(), &CALLER, &|_| false).unwrap();
        assert_eq!((grant.application(), grant.spending_key()), (Some(SHOP), expected), "{action}");
    }
}
