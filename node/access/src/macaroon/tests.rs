use super::calls::{self, bake, check_permissions, delete_id, list_ids, list_permissions};
use super::methods::{METHODS, RequiredAccess, access};
use super::{Admission, CallerAddress};
use crate::rpc::{OPERATE, RPCS};
use axum::body::Body;
use http::{Request, Response};
use mux_proto::lnrpc::{
    BakeMacaroonRequest, CheckMacPermRequest, DeleteMacaroonIdRequest, MacaroonPermission,
};
use mux_raft::clock::Clock;
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_replica::macaroon::{Bakery, Caller, ErrorStyle, Macaroon, Permission, Standard};
use std::sync::Arc;
use std::time::Duration;
use tonic::Code;
use tower::{Layer as _, ServiceExt as _};

const NOW_MS: u64 = 1_700_000_000_000;
const CALL: &str = "/lnrpc.Lightning/AddInvoice";

fn keys(seed: u8) -> ClusterKeys {
    ClusterKeys::derive(&ClusterSeed::from_bytes([seed; 32]))
}

fn bakery() -> Bakery {
    Bakery::new(&keys(1))
}

fn caller() -> Caller {
    Caller { address: Some("10.1.2.3".parse().unwrap()), now_ms: NOW_MS }
}

fn permissions(words: &str) -> Vec<Permission> {
    words.split(' ').map(|word| word.parse().unwrap()).collect()
}

fn baked(words: &str) -> Macaroon {
    bakery().bake(7, &permissions(words), &[5; 16])
}

#[test]
fn the_method_permissions_match_the_rpc_table() {
    let rows = RPCS.iter().filter_map(|rpc| Some((rpc.path, rpc.permissions?)));
    assert_eq!(METHODS, rows.filter(|(_, needs)| !needs.is_empty()).collect::<Vec<_>>());
}

#[test]
fn unlisted_methods_require_a_macaroon_but_health_and_state_do_not() {
    for free in ["/lnrpc.State/GetState", "/grpc.health.v1.Health/Check", "/"] {
        assert_eq!(access(free), RequiredAccess::Free, "{free}");
    }
    assert_eq!(access("/lnrpc.Lightning/SendPaymentSync"), RequiredAccess::Needs(ErrorStyle::Lnd, &[]));
    assert_eq!(access("/mux.v1.NewService/Call"), RequiredAccess::Needs(ErrorStyle::Own, OPERATE));
    assert_eq!(access("/mux.v1.InvoiceService/AddInvoice/"), RequiredAccess::Needs(ErrorStyle::Own, OPERATE));
}

#[test]
fn the_standard_macaroons_permit_the_same_calls_as_in_lnd() {
    let opens = |which: Standard, path: &str| {
        let macaroon = bakery().bake_standard(which, &[0; 16]).to_bytes();
        let permitted = bakery().verify(&macaroon, &caller(), &|_| false).unwrap();
        let (_, needs) = METHODS.iter().find(|(method, _)| *method == path).unwrap();
        permitted.check(needs.iter().copied(), path).is_ok()
    };
    for (path, needs) in METHODS {
        assert_eq!(opens(Standard::Admin, path), *needs != [("budget", "write")], "{path}");
    }
    for (path, by_invoice, by_readonly) in [
        ("/lnrpc.Lightning/AddInvoice", true, false),
        ("/lnrpc.Lightning/ListInvoices", true, true),
        ("/lnrpc.Lightning/GetInfo", false, true),
        ("/lnrpc.Lightning/BakeMacaroon", false, false),
        ("/mux.v1.ClusterService/GetStatus", false, true),
        ("/mux.v1.ClusterService/Drain", false, false),
    ] {
        assert_eq!(opens(Standard::Invoice, path), by_invoice, "{path}");
        assert_eq!(opens(Standard::ReadOnly, path), by_readonly, "{path}");
    }
}

fn asked(words: &str) -> BakeMacaroonRequest {
    let of = |word: &str| {
        let (entity, action) = word.split_once(':').unwrap();
        MacaroonPermission { entity: entity.into(), action: action.into() }
    };
    let permissions = words.split_whitespace().map(of).collect();
    BakeMacaroonRequest { permissions, root_key_id: 7, allow_external_permissions: false }
}

#[test]
fn invalid_bake_requests_are_refused_with_lnds_error_messages() {
    const HELP: &str = "supported actions are [read write generate], supported entities are [onchain offchain address \
                        message peers info invoices signer macaroon uri]";
    let refused = |words: &str| bake(&bakery(), &asked(words), &|_| false, &[0; 16]).unwrap_err();
    for (words, text) in [
        ("", format!("permission list cannot be empty. specify at least one action/entity pair. {HELP}")),
        ("foo:read", format!("invalid permission entity. {HELP}")),
        ("info:foo", format!("invalid permission action. {HELP}")),
        (
            "info:read uri:/lnrpc.Lightning/SendCoins",
            "invalid permission action, must be an existing URI in the format /package.Service/MethodName"
                .into(),
        ),
    ] {
        assert_eq!((refused(words).code(), refused(words).message()), (Code::Unknown, text.as_str()));
    }
    let external = BakeMacaroonRequest { allow_external_permissions: true, ..asked("foo:bar") };
    bake(&bakery(), &external, &|_| false, &[0; 16]).unwrap();
    let revoked = bake(&bakery(), &asked("info:read"), &|_| true, &[0; 16]).unwrap_err();
    assert_eq!(revoked.code(), Code::FailedPrecondition);
    assert_eq!(
        bake(&bakery(), &asked("invoices:write"), &|_| false, &[5; 16]).unwrap(),
        baked("invoices:write")
    );
}

#[test]
fn root_keys_are_listed_until_they_are_revoked() {
    let is_revoked = |id| id == 5 || id == Standard::Admin.root_key_id();
    assert_eq!(list_ids([9, 5, 1 << 40], &is_revoked).root_key_ids, [0, 9, 1_000_002, 1_000_003, 1 << 40]);
    let delete = |root_key_id| delete_id(&DeleteMacaroonIdRequest { root_key_id }, [9, 5], &is_revoked);
    assert!(delete(9).unwrap());
    assert!(delete(1_000_002).unwrap());
    assert!(!delete(5).unwrap());
    assert!(!delete(77).unwrap());
    let refused = delete(calls::DEFAULT_ROOT_KEY).unwrap_err();
    assert_eq!((refused.code(), refused.message()), (Code::Unknown, "the specified ID cannot be deleted"));
}

#[test]
fn permissions_are_listed_per_method_and_checked_against_a_macaroon() {
    let all = list_permissions().method_permissions;
    assert_eq!(all.len(), METHODS.len());
    assert_eq!(all[CALL].permissions, asked("invoices:write").permissions);
    let check = |words: &str, full_method: &str, by_method| {
        let request = CheckMacPermRequest {
            macaroon: baked("invoices:write").to_bytes().to_vec().into(),
            permissions: asked(words).permissions,
            full_method: full_method.into(),
            check_default_perms_from_full_method: by_method,
        };
        let answer = check_permissions(None, &bakery(), &request, &caller(), &|_| false);
        answer.map(|answer| answer.valid).map_err(|status| (status.code(), status.message().to_owned()))
    };
    assert_eq!(check("invoices:write", "", false), Ok(true));
    assert_eq!(check("", CALL, true), Ok(true));
    assert_eq!(check("invoices:read", "", false), Err((Code::InvalidArgument, "permission denied".into())));
    assert_eq!(
        check("", "/a.B/C", true),
        Err((Code::Unknown, "no permissions found for full method /a.B/C".into()))
    );
    assert_eq!(check("", "", true).unwrap_err().0, Code::Unknown);
    assert_eq!(check("info:read", CALL, true).unwrap_err().0, Code::Unknown);
}

struct StoppedClock;

impl Clock for StoppedClock {
    fn wall_ms(&self) -> u64 {
        NOW_MS
    }

    fn monotonic(&self) -> Duration {
        Duration::ZERO
    }
}

#[tokio::test]
async fn the_ip_caveat_of_a_forwarded_call_is_checked_against_the_callers_address() {
    let admission = Admission::by_macaroon(bakery(), Arc::new(|_| false), Arc::new(StoppedClock));
    let macaroon = baked("invoices:write").with_caveat("ipaddr 10.1.2.3");
    for (from, code) in [(Some("10.1.2.3"), None), (Some("10.1.2.4"), Some("2")), (None, Some("2"))] {
        let service = tower::service_fn(async |_| Ok::<_, !>(Response::new(Body::empty())));
        let request = Request::post(CALL).header("macaroon", hex::encode(macaroon.to_bytes()));
        let mut request = request.body(()).unwrap();
        let from = from.map(|from| CallerAddress(from.parse().unwrap()));
        from.map(|from| request.extensions_mut().insert(from));
        let answer = admission.layer(service).oneshot(request).await.unwrap();
        assert_eq!(answer.headers().get("grpc-status").map(|code| code.to_str().unwrap()), code, "{from:?}");
    }
}
