//! The console's login links and sessions end on every replica.

use super::json_client::{JsonClient, text};
use crate::support::{SOON, TestCluster, wait_until};
use serde_json::json;

const LOGIN: &str = "mux.v1.ConsoleService/Login";
const LOGOUT: &str = "mux.v1.ConsoleService/Logout";
const SESSION: &str = "mux.v1.ConsoleService/GetSession";

/// Returns the clients with a ticket that has been used, and with its session.
async fn log_in(operator: &JsonClient) -> (JsonClient, JsonClient) {
    let ticket = operator.call("mux.v1.ConsoleService/CreateLoginTicket", json!({})).await;
    let link = operator.with_token(text(&ticket["ticket"]));
    let session = link.with_token(text(&link.call(LOGIN, json!({})).await["token"]));
    session.expect(SESSION, json!({}), "Ok:").await;
    (link, session)
}

async fn wait_refused(world: &TestCluster, client: &JsonClient, rpc: &str) {
    for at in 0..world.cluster.replicas.len() {
        let client = client.at_replica(&world.cluster, at);
        let is_refused =
            || async { client.start(rpc, "").await.reaches("Unauthenticated:").await.then_some(()) };
        wait_until("every replica refuses the token", is_refused).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_works_once_and_a_logout_ends_the_session_also_without_a_quorum() {
    let mut world = TestCluster::start(|options| options.lnds = 1).await;
    let operator = JsonClient::new(&world.cluster, &world.cluster.macaroon);
    let (link, session) = log_in(&operator).await;
    for at in 0..3 {
        link.at_replica(&world.cluster, at).expect(LOGIN, json!({}), "Unauthenticated:").await;
    }
    session.at_replica(&world.cluster, 1).expect(LOGOUT, json!({}), "Ok:").await;
    wait_refused(&world, &session, SESSION).await;

    world.step("without a quorum, the replica remembers the tokens until it can commit them");
    for replica in &mut world.cluster.replicas[1..] {
        replica.process.kill().await.unwrap();
    }
    let (link, session) = log_in(&operator).await;
    link.expect(LOGIN, json!({}), "Unauthenticated:").await;
    session.expect(LOGOUT, json!({}), "Ok:").await;
    session.expect(SESSION, json!({}), "Unauthenticated:").await;
    (1..3).for_each(|at| world.cluster.restart_replica(at).unwrap());
    world.cluster.wait_ready(SOON).await.unwrap();
    wait_refused(&world, &session, SESSION).await;
}
