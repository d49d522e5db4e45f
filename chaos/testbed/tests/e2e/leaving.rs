//! Runs the `muxcli` commands of docs/leaving.md on a cluster with proxies. A simulated LND always requires an
//! interceptor, so this test does not start the stopped node again.

use crate::support::{ALICE, BOB, TestCluster, wait_until};
use mux_raft::types::Preimage;
use mux_testbed::ledger::PaymentOutcome;
use mux_testbed::receiver::{DeliveryFault, Receiver};
use serde_json::Value;

const PAGE: &str = include_str!("../../../../docs/leaving.md");
const PROMPT: &str = "zone-a$ muxcli --config mux-cluster/replica-1/muxd.toml ";
const CHECK: [&str; 2] = ["decommission", "check"];
const REMOVE: [&str; 3] = ["front-node", "remove", "alice"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_on_leaving_loses_no_record_or_webhook_event_and_forwards_continue() {
    let mut world = TestCluster::start(|options| {
        options.replicas = 1;
        options.lnd_proxies = true;
        options.settings.push(("webhooks.allow".to_owned(), "[\"127.0.0.1\"]".to_owned()));
    })
    .await;
    let receiver =
        Receiver::start([127, 0, 0, 1].into(), Box::new(|_, _| DeliveryFault::None)).await.unwrap();
    let added = world.json(0, &["webhook", "add", &receiver.url("/")]).await;
    receiver.expect("/", added["secret"].as_str().unwrap()).unwrap();
    world.cli(0, &["webhook", "pause", "1"]).await;
    let hash = world.settle_new("the last payment", 400_000, 2).await;

    let dir = world.cluster.dir().to_owned();
    for line in PAGE.lines().filter_map(|line| line.trim_start().strip_prefix(PROMPT)) {
        world.step(line);
        let line = line.replace("--output ", &format!("--output={}/", dir.display()));
        let arguments: Vec<_> = line.split(' ').collect();
        if arguments == CHECK {
            let refused = world.try_cli(0, &CHECK).await;
            assert!(refused.code == Some(1) && refused.out.contains("undelivered events"), "{refused:?}");
            world.cli(0, &["webhook", "resume", "1"]).await;
            wait_until("the check passes", || async { world.try_cli(0, &CHECK).await.done().then_some(()) })
                .await;
        } else if arguments == REMOVE {
            // bob keeps running, as a node does that keeps its proxy.
            world.cli(0, &["front-node", "remove", "bob"]).await;
            world.cluster.lnds[ALICE].process.kill().await.unwrap();
        }
        world.cli(0, &arguments).await;
    }
    world.cluster.replicas[0].process.kill().await.unwrap();

    assert!(receiver.notes().told.iter().any(|change| change.state == "SETTLED"));
    let read = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap();
    assert!(read("ledger.csv").contains(&hex::encode(hash.0)));
    let records: Vec<Value> =
        read("records.jsonl").lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let record = records.iter().find(|record| record["hash"] == hex::encode(hash.0)).unwrap();
    let preimage = hex::decode(record["preimage"].as_str().unwrap()).unwrap();
    assert_eq!(Preimage(preimage.try_into().unwrap()).payment_hash(), hash);

    world.step("the proxy of a removed node still forwards");
    world.load.forward_through(BOB).await;
    for payment in &world.ledger.snapshot() {
        assert_eq!(payment.ends, [PaymentOutcome::Settled], "{payment:?}");
    }
}
