//! The routine procedures, in the order in which one cluster goes through them.

use super::manual::{OPERATIONS, block, enter, muxcli, replaced, section, write_join_file};
use crate::monitored::{MonitoredCluster, Step, boxed};
use crate::observer::METRIC_REFRESH;
use crate::support::{ALICE, BOB, SOON, TestCluster, wait_until};
use axum::Router;
use axum::http::StatusCode;
use mux_proto::lndsim::v1::{OpenChannelRequest, RotateTlsCertRequest};
use mux_testbed::cluster::ports;
use mux_testbed::lndsim::payee::ForeignInvoice;
use std::fs;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::sleep;

/// The index of the node that joins and leaves.
const CAROL: usize = 2;

/// How long a restart of LND takes. It exceeds the time after which `MuxNoStream` and `MuxProxyAway` fire.
const LND_DOWNTIME: Duration = Duration::from_secs(75);

pub(super) struct Procedure {
    /// Begins with the heading in the manual.
    pub(super) name: &'static str,
    /// The index of a replica that runs throughout.
    pub(super) queried: usize,
    /// The alarms that the manual announces for this procedure.
    pub(super) expected: &'static [&'static str],
    pub(super) step: Step,
}

impl Procedure {
    fn new(name: &'static str, step: impl AsyncFnOnce(&mut MonitoredCluster) + 'static) -> Self {
        Self { name, queried: 0, expected: &[], step: boxed(step) }
    }

    fn of_commands(name: &'static str, lines: Vec<String>) -> Self {
        Self::new(name, async move |world| enter(world, &lines).await)
    }

    fn of_section(page: &str, heading: &'static str) -> Self {
        Self::of_commands(heading, section(page, heading))
    }

    fn expecting(self, expected: &'static [&'static str]) -> Self {
        Self { expected, ..self }
    }
}

pub(super) fn all() -> Vec<Procedure> {
    let end = Procedure::new("Some time later", async |_| sleep(METRIC_REFRESH).await);
    [daily(), front_nodes(), features(), keys(), replicas(), vec![end]].into_iter().flatten().collect()
}

fn daily() -> Vec<Procedure> {
    let mut backup = muxcli(&["backup save daily.backup", "backup inspect daily.backup"]);
    backup.extend(block("backup-and-restore.md", "Back up", 1));
    vec![
        Procedure::new("A new cluster", async |world| Box::pin(assert_silent_about_offers(world)).await),
        Procedure::of_section(OPERATIONS, "Check the status"),
        Procedure::of_commands("Check the health", muxcli(&["invoice try"])),
        Procedure::of_commands("Back up", backup),
        Procedure::of_commands("Check the books", muxcli(&["books check"])),
        Procedure::of_section("configuration.md", "Cluster settings"),
        Procedure::of_commands("Set the zones", muxcli(&["settings --zone 1=a --zone 2=b --zone 3=c"])),
    ]
}

fn front_nodes() -> Vec<Procedure> {
    let mut renewal = vec!["muxd setup".to_owned()];
    renewal.extend(muxcli(&["front-node join alice.join"]));
    vec![
        Procedure::new("Add a front node", add_front_node),
        Procedure::new("Restart an LND", restart_disabled_lnd),
        // Between these two, the invoices that list the node are paid.
        Procedure::of_commands("Disable a front node", muxcli(&["front-node disable carol --wait"])),
        Procedure::of_section(OPERATIONS, "Remove a front node"),
        Procedure::of_commands("Renew a front node's macaroon", renewal),
        Procedure::new("When an LND renews its certificate", renew_lnd_certificate),
        Procedure::new("Reload a proxy", async |world| world.proxy(BOB).hand_over(SOON).await.unwrap()),
        Procedure::new("Open a channel", async |world| {
            world.cluster.lnds[BOB].control().open_channel(OpenChannelRequest::default()).await.unwrap();
        }),
    ]
}

fn features() -> Vec<Procedure> {
    let firewall =
        muxcli(&["firewall set --to default --max-pending 20", "firewall settings --enforce true"]);
    vec![
        Procedure::new("Turn sending on", turn_sending_on),
        Procedure::new("Restart an LND: the only paying node", restart_paying_lnd),
        Procedure::new("Add a webhook", add_webhook),
        Procedure::of_commands("Pause a webhook", muxcli(&["webhook pause 1"])),
        Procedure::of_commands("Resume a webhook", muxcli(&["webhook resume 1"])),
        Procedure::of_commands("Add a Lightning address", block("lnurl.md", "Set it up", 0)),
        Procedure::of_commands(
            "Add an offer",
            muxcli(&["offer add 1000sat --description coffee --app shop"]),
        ),
        Procedure::of_commands("Enforce the firewall's rules", firewall),
    ]
}

/// The clients get the new files between two procedures.
fn keys() -> Vec<Procedure> {
    // Both reminders last until the procedure's last command.
    const REMINDERS: &[&str] = &["MuxRecoveryFileOutdated", "MuxGuaranteeOff"];
    let step = |name, at| Procedure::of_commands(name, block(OPERATIONS, "Replace the keys", at));
    vec![
        Procedure::of_section(OPERATIONS, "Renew a replica's certificates"),
        step("Replace the keys: the Raft keys", 0).expecting(&REMINDERS[..1]),
        step("Replace the keys: the API's key and the overlap", 1).expecting(REMINDERS),
        step("Replace the keys: a front node's macaroons", 2).expecting(REMINDERS),
        step("Replace the keys: the clients' credentials", 3).expecting(REMINDERS),
        step("Replace the keys: the end of the overlap", 4).expecting(REMINDERS),
    ]
}

fn replicas() -> Vec<Procedure> {
    let restart = section(OPERATIONS, "Graceful shutdown and rolling restart");
    let restart_of = |name, replica| Procedure::of_commands(name, replaced(&restart, "replica-3", replica));
    let mut upgrade = block(OPERATIONS, "Upgrade", 0);
    upgrade.extend(replaced(&block(OPERATIONS, "Upgrade", 1), "muxd.toml", "cluster/replica-2/muxd.toml"));
    let replacement = Procedure::new("Replace a replica", async |world| {
        world.cluster.replicas[1].process.terminate(SOON).await.unwrap();
        let address = world.cluster.replicas[1].raft.to_string();
        enter(world, &replaced(&section(OPERATIONS, "Replace a replica"), "127.0.0.1:7402", &address)).await;
    });
    vec![
        Procedure {
            queried: 1,
            ..restart_of("Graceful shutdown and rolling restart: replica 1", "replica-1")
        },
        restart_of("Graceful shutdown and rolling restart: replica 2", "replica-2"),
        restart_of("Graceful shutdown and rolling restart: replica 3", "replica-3"),
        Procedure::of_commands("Upgrade", upgrade),
        Procedure::of_section(OPERATIONS, "Add a replica"),
        Procedure::of_section(OPERATIONS, "Remove a replica"),
        // The lost replica is a real fault.
        replacement.expecting(&["MuxReplicaMissing"]),
        Procedure::new("Move a replica", move_replica),
        Procedure::of_commands("Declare the desired members", muxcli(&["member want 1 3 5"])),
    ]
}

pub(super) async fn assert_silent_about_offers(world: &TestCluster) {
    for command in ["status", "doctor"] {
        let output = world.try_cli(0, &[command]).await;
        assert!(!output.out.is_empty() && !output.out.contains("BOLT 12"), "{command}: {output:?}");
    }
}

async fn add_front_node(world: &mut MonitoredCluster) {
    write_join_file(world, CAROL, false);
    enter(world, &section(OPERATIONS, "Add a front node")).await;
    wait_healthy(world, 3).await;
    // A delayed alarm must appear before the next procedure disables the node.
    sleep(METRIC_REFRESH).await;
}

async fn restart_disabled_lnd(world: &mut MonitoredCluster) {
    enter(world, &block(OPERATIONS, "Restart an LND", 0)).await;
    restart_lnd(world, CAROL).await;
    enter(world, &block(OPERATIONS, "Restart an LND", 1)).await;
    wait_healthy(world, 3).await;
}

async fn renew_lnd_certificate(world: &mut MonitoredCluster) {
    enter(world, &muxcli(&["front-node disable alice --wait"])).await;
    world.cluster.lnds[ALICE].control().rotate_tls_cert(RotateTlsCertRequest {}).await.unwrap();
    restart_lnd(world, ALICE).await;
    enter(world, &section(OPERATIONS, "When an LND renews its certificate")).await;
    enter(world, &muxcli(&["front-node enable alice"])).await;
    wait_healthy(world, 2).await;
}

/// Returns when the proxy is connected again.
async fn restart_lnd(world: &mut TestCluster, lnd: usize) {
    // An invoice from just before the node was disabled can still bring an HTLC there, which makes the alarm true.
    let newer = world.ledger.snapshot().len() + 2;
    Box::pin(wait_until("the older invoices are paid", || async {
        let fronts = world.cluster.replicas[0].client.status().await.ok()?.front_nodes;
        let is_idle = fronts.iter().all(|front| !front.disabled || front.unresolved_htlcs == 0);
        (is_idle && world.ledger.snapshot().len() > newer).then_some(())
    }))
    .await;
    world.step("LND restarts");
    world.cluster.lnds[lnd].process.terminate(SOON).await.unwrap();
    sleep(LND_DOWNTIME).await;
    Box::pin(world.cluster.restart_lnd(lnd)).await.unwrap();
    world.proxy(lnd).wait_for_standby(2 * SOON).await.unwrap();
}

async fn wait_healthy(world: &TestCluster, count: usize) {
    Box::pin(wait_until("all front nodes are healthy", || async {
        let fronts = world.cluster.replicas[0].client.status().await.ok()?.front_nodes;
        (fronts.len() == count && fronts.iter().all(|front| front.healthy)).then_some(())
    }))
    .await;
}

async fn turn_sending_on(world: &mut MonitoredCluster) {
    enter(world, &block("sending.md", "Turn sending on", 0)).await;
    Box::pin(wait_until("the replica can pay", || async {
        (world.json(0, &["payment", "status"]).await["largest_payment_msat"].as_u64() > Some(0)).then_some(())
    }))
    .await;
    let invoice = format!("--yes {}", ForeignInvoice::fresh(250_000).encode());
    enter(world, &replaced(&block("sending.md", "Turn sending on", 1), "lnbc…", &invoice)).await;
}

async fn restart_paying_lnd(world: &mut MonitoredCluster) {
    enter(world, &muxcli(&["front-node disable alice --wait"])).await;
    restart_lnd(world, ALICE).await;
    enter(world, &muxcli(&["front-node enable alice"])).await;
    wait_healthy(world, 2).await;
}

/// The receiver accepts every event, so it needs no secret.
async fn add_webhook(world: &mut MonitoredCluster) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let receiver = Router::new().fallback(|_: String| async { StatusCode::NO_CONTENT });
    tokio::spawn(axum::serve(listener, receiver).into_future());
    enter(world, &replaced(&block("webhooks.md", "Try it", 0), "127.0.0.1:8000", &address)).await;
    enter(world, &block("webhooks.md", "Try it", 2)).await;
}

async fn move_replica(world: &mut MonitoredCluster) {
    enter(world, &["muxcli --config cluster/replica-5/muxd.toml drain".to_owned()]).await;
    let at = world.cluster.replicas.iter().position(|replica| replica.id == 5).unwrap();
    let (replica, address) = (&mut world.cluster.replicas[at], ports::free(1).unwrap()[0]);
    let (config, former) = (replica.dir.join("muxd.toml"), std::mem::replace(&mut replica.raft, address));
    let text = fs::read_to_string(&config).unwrap().replace(&former.to_string(), &address.to_string());
    fs::write(config, text).unwrap();
    world.start_replicas(&[at]);
    enter(world, &section(OPERATIONS, "Move a replica")).await;
}
