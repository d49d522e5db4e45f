//! Shows for each RPC that one application, the desk, can neither see nor change the data of another, the shop.

use super::cases::{Case, cases};
use super::json_client::{Call, JsonClient};
use super::records::Application;
use crate::support::{ALICE, SOON, TestCluster};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures::future::join_all;
use mux_proto::mux::v1::{InvoiceState, Settings};
use mux_raft::machine::applications::Privilege;
use mux_testbed::cluster::{ports, until};
use mux_testbed::receiver::{DeliveryFault, Receiver};
use muxd_access::rpc::{ApplicationAccess, RPCS};
use parking_lot::Mutex;
use serde_json::json;

const PRIVILEGES: [(Privilege, &str); 4] = [
    (Privilege::Baking, "APPLICATION_PRIVILEGE_BAKING"),
    (Privilege::SignMessage, "APPLICATION_PRIVILEGE_SIGN_MESSAGE"),
    (Privilege::Webhooks, "APPLICATION_PRIVILEGE_WEBHOOKS"),
    (Privilege::Administration, "APPLICATION_PRIVILEGE_ADMINISTRATION"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_rpc_shows_or_changes_the_data_of_another_application() {
    let mut world = start_cluster().await;
    let receiver =
        Receiver::start([127, 0, 0, 1].into(), Box::new(|_, _| DeliveryFault::None)).await.unwrap();
    let mut walk = Box::pin(Walk::prepare(&mut world, &receiver.url("/"))).await;
    let mut cases = cases();
    cases.retain(|case| case.rpc.applications != ApplicationAccess::Closed);
    let before = walk.shop.snapshot().await;

    world.step("closed RPCs are refused, and so are granted ones without their privilege");
    walk.check_refusals().await;

    world.step("the desk names the shop's records, which stay unchanged");
    let calls = Box::pin(walk.call_as_desk(&cases)).await;
    assert_eq!(walk.shop.snapshot().await, before);

    world.step("the same requests work for the shop, while the desk's streams are open");
    let before = walk.desk.snapshot().await;
    for case in &cases {
        walk.call(case, &walk.shop, &walk.shop.client, &case.for_shop).await;
    }
    walk.shop.hold(&mut world, "last").await;
    assert_eq!(walk.desk.snapshot().await, before);

    world.step("a rotation ends the desk's streams, and none of its calls has returned a value of the shop");
    let request = json!({ "application": walk.desk.private["name"] });
    walk.operator.call("mux.v1.ApplicationService/RotateApplication", request).await;
    for (case, mut call) in calls {
        // An RPC that needs no macaroon outlives the rotation.
        if case.rpc.permissions.is_some() && call.finish().await.is_empty() {
            walk.fail(case, "the rotation did not end the call", &call);
        }
        walk.check_leaks(case, &call);
    }
    assert_eq!(walk.failed.into_inner(), [""; 0], "the output above has the details");
}

async fn start_cluster() -> TestCluster {
    let world = TestCluster::start(|options| {
        (options.replicas, options.lnds, options.lnd_proxies, options.paying_nodes) = (1, 1, true, true);
        options.settings = vec![
            ("webhooks.allow".into(), "[\"127.0.0.1\"]".into()),
            ("lnurl.domain".into(), "\"pay.example\"".into()),
            ("lnurl.listen".into(), format!("\"{}\"", ports::free(1).unwrap()[0])),
        ];
    });
    Box::pin(world).await
}

/// Two applications with all privileges and the same kinds of records.
struct Walk {
    operator: JsonClient,
    shop: Application,
    desk: Application,
    /// The RPCs with a wrong answer. The walk continues after one, so that a run shows them all.
    failed: Mutex<Vec<&'static str>>,
}

impl Walk {
    async fn prepare(world: &mut TestCluster, receiver_url: &str) -> Self {
        let operator = JsonClient::new(&world.cluster, &world.cluster.macaroon);
        let budget_admin = JsonClient::new(&world.cluster, &world.cluster.budget_admin_macaroon().unwrap());
        let connected = until("the replica reaches its paying node", SOON, || async {
            let status = operator.call("mux.v1.SendingService/GetSendingStatus", json!({})).await;
            (status["nodes"][0]["connected"] == true).then_some(())
        });
        connected.await.unwrap();
        let now_ms = world.cluster.replicas[0].client.status().await.unwrap().log_time_ms;
        let all = PRIVILEGES.map(|(_, name)| name);
        let mut shop = Application::add(&operator, "web-shop", &all).await;
        let mut desk = Application::add(&operator, "trade-desk", &all).await;
        for application in [&mut shop, &mut desk] {
            application.add_settings(receiver_url).await;
            application.add_invoices(world).await;
            application.wait_for_failed_delivery().await;
            application.add_offers(world).await;
            application.add_payments(&budget_admin).await;
            application.public.extend([
                ("receiver".to_owned(), receiver_url.to_owned()),
                ("front_node".to_owned(), BASE64_STANDARD.encode(world.cluster.lnds[ALICE].node.0)),
                ("start_ms".to_owned(), (now_ms - now_ms % 60_000).to_string()),
            ]);
        }
        for label in ["held2", "held3", "held4", "held5"] {
            shop.hold(world, label).await;
        }
        let manual =
            Settings { auto_settle: Some(false), accept_timeout_ms: Some(600_000), ..Settings::default() };
        world.cluster.replicas[0].client.update_settings(manual).await.unwrap();
        for application in [&mut shop, &mut desk] {
            application
                .receive(world, "accepted", json!({ "stateless": true }), InvoiceState::Accepted)
                .await;
        }
        Self { operator, shop, desk, failed: Mutex::default() }
    }

    /// Calls each restricted RPC as an application that has every privilege except the RPC's own.
    async fn check_refusals(&self) {
        for (number, rpc) in RPCS.iter().enumerate() {
            let (missing, reason) = match rpc.applications {
                ApplicationAccess::Open => continue,
                ApplicationAccess::Closed => (None, "PermissionDenied: this macaroon does not permit"),
                ApplicationAccess::Granted(needed) => (Some(needed), "an operator can grant it"),
            };
            let reason = if rpc.name().starts_with("mux.") { reason } else { "Unknown: permission denied" };
            let others = PRIVILEGES.iter().filter(|(privilege, _)| Some(*privilege) != missing);
            let others: Vec<_> = others.map(|(_, name)| *name).collect();
            let caller = Application::add(&self.operator, &format!("refused-{number}"), &others).await;
            caller.client.expect(rpc.name(), json!({}), reason).await;
            if rpc.is_for_console() {
                caller.log_in().await.expect(rpc.name(), json!({}), reason).await;
            }
        }
    }

    /// Makes each call with the desk's macaroon, and with its console session where that is valid.
    async fn call_as_desk<'a>(&self, cases: &'a [Case]) -> Vec<(&'a Case, Call)> {
        let (desk, session) = (&self.desk, self.desk.log_in().await);
        // Tracking an unknown payment takes three seconds, so these calls run beside the others.
        let (slow, quick): (Vec<&Case>, Vec<&Case>) =
            cases.iter().partition(|case| case.rpc.name().contains("/TrackPayment"));
        let at_once = join_all(slow.iter().map(|case| self.call(case, desk, &desk.client, &case.for_desk)));
        let in_order = async {
            let mut calls = Vec::new();
            for case in quick {
                calls.push((case, self.call(case, desk, &desk.client, &case.for_desk).await));
                if case.rpc.is_for_console() && !case.rpc.name().ends_with("/Logout") {
                    calls.push((case, self.call(case, desk, &session, &case.for_desk).await));
                }
            }
            calls
        };
        let (slow_calls, mut calls) = tokio::join!(at_once, in_order);
        calls.extend(slow.iter().copied().zip(slow_calls));
        calls
    }

    /// Starts a case's call, and reads until it has the expected answer.
    async fn call(&self, case: &Case, caller: &Application, client: &JsonClient, expected: &str) -> Call {
        let fill = |template: &str| self.shop.fill("shop", &caller.fill("own", template));
        let request = fill(&case.request);
        assert!(!request.contains('<'), "unknown value in {request}");
        let mut call = client.start(case.rpc.name(), &request).await;
        let is_expected = match expected {
            "silent" => call.status.is_empty(),
            "shared" => {
                let mut of_operator = self.operator.start(case.rpc.name(), &request).await;
                call.finish().await == of_operator.finish().await
            }
            part => call.reaches(&fill(part)).await,
        };
        if !is_expected {
            self.fail(case, &format!("{} expected {expected}", caller.private["name"]), &call);
        }
        call
    }

    fn check_leaks(&self, case: &Case, call: &Call) {
        if case.for_desk == "silent" && !call.messages.is_empty() {
            self.fail(case, "the stream has messages", call);
        }
        let messages = call.messages.concat();
        for (key, value) in &self.shop.private {
            // An error may repeat a value of the request, the hash of a record that it names, or its macaroon's root key.
            let is_named = case.request.contains(&format!("<shop.{}", key.trim_end_matches("hash.hex")))
                || (key == "root_key" && case.request.contains("<shop.macaroon>"));
            if messages.contains(value) || (call.status.contains(value) && !is_named) {
                self.fail(case, &format!("the desk sees <shop.{key}>"), call);
            }
        }
    }

    fn fail(&self, case: &Case, why: &str, call: &Call) {
        println!("{} {}: {why}\n    {call}", case.rpc.name(), case.request);
        self.failed.lock().push(case.rpc.name());
    }
}
