//! Tests of a whole replica (consensus, links, API) and two simulated LND nodes in one thread, without sockets or real
//! time.

mod reconciliation;

use crate::sim_support::{LndNetwork, REPLICA, TokioClock, eventually, simulate, soon};
use mux_chaos::{
    ledger::{Ledger, PaymentId, PaymentOutcome},
    lndsim::{Config as LndConfig, InProcessNode, MemoryJournal},
    payer::{FrontPeer, LndPeer, Payer, PaymentPlan, RetryPolicy},
};
use mux_proto::{
    lndsim::v1::HtlcEntry,
    mux::v1::{
        AddInvoiceRequest, AddInvoiceResponse, GetInvoiceRequest, InvoiceState, Settings,
        SettleInvoiceRequest, UpdateSettingsRequest, cluster_service_client::ClusterServiceClient,
        invoice_service_client::InvoiceServiceClient,
    },
};
use mux_raft::{
    archive::MemoryArchive,
    backup::RestorePlan,
    blocking::{BlockingRunner, BlockingWork},
    clock::Clock as _,
    consensus::Consensus,
    network::PeerChannel,
    replica::{Replica, ReplicaDependencies},
    testing::MemoryEngine,
};
use muxd_front_node::VerifiedNodes;
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_replica::NodeWiring;
use muxd_replica::config::Security;
use muxd_replica::link::LinkPhase;
use muxd_server::server::{Node, NodeConfig, Readiness, replica_config};
use muxd_setup::config::{ApiAuth, Config};
use std::{fmt::Write as _, path::Path, sync::Arc, time::Duration};
use tempfile::TempDir;
use tokio::time::timeout;

const ALIASES: [&str; 2] = ["alice", "bob"];
const ALICE: usize = 0;

/// The duration of a Raft log sync.
const SYNC: Duration = Duration::from_millis(2);

const AMOUNT_MSAT: u64 = 50_000;

/// An LND node that can be killed and restarted.
struct Lnd {
    config: LndConfig,
    journal: MemoryJournal,
    running: InProcessNode,
}

impl Lnd {
    fn start(alias: &str, wires: &LndNetwork, clock: TokioClock) -> Self {
        let config = LndConfig { seed: 7, ..LndConfig::new(alias) };
        let journal = MemoryJournal::default();
        let running = InProcessNode::start(&config, &journal, clock.wall_ms()).unwrap();
        let lnd = Self { config, journal, running };
        lnd.serve(wires);
        lnd
    }

    /// Restarts the node, which loses everything that is not in its journal.
    fn restart(&mut self, wires: &LndNetwork, clock: TokioClock) {
        self.running.kill();
        self.running = InProcessNode::start(&self.config, &self.journal, clock.wall_ms()).unwrap();
        self.serve(wires);
    }

    fn serve(&self, wires: &LndNetwork) {
        let alias = &self.config.alias;
        wires.net.listen(&format!("{alias}:10009"), self.running.routes());
        wires.net.listen(&format!("{alias}:control"), self.running.control_routes());
        wires.give_macaroon(&format!("{alias}.macaroon"), self.running.macaroon());
        wires.give_macaroon(&format!("{alias}.paying"), &InProcessNode::paying_macaroon(&self.config));
    }

    fn htlcs(&self) -> Vec<HtlcEntry> {
        let ledger = self.running.ledger();
        assert!(ledger.complaints.is_empty(), "{:?}", ledger.complaints);
        ledger.htlcs
    }
}

struct SingleReplicaFixture {
    wires: LndNetwork,
    clock: TokioClock,
    lnds: Vec<Lnd>,
    replica: Arc<Replica>,
    node: Node,
    payer: Payer,
    _dir: TempDir,
}

impl SingleReplicaFixture {
    async fn start() -> Self {
        Self::start_with(Security::default()).await
    }

    async fn start_with(security: Security) -> Self {
        let (wires, clock) = (LndNetwork::default(), TokioClock::new());
        let lnds = ALIASES.iter().map(|alias| Lnd::start(alias, &wires, clock)).collect();
        Box::pin(Self::start_replica((wires, clock), lnds, security, None)).await
    }

    /// Starts a new cluster in front of running nodes, optionally from a backup.
    async fn start_replica(
        (wires, clock): (LndNetwork, TokioClock),
        lnds: Vec<Lnd>,
        security: Security,
        backup: Option<&Path>,
    ) -> Self {
        let (keys, dir) = (Arc::new(keys()), TempDir::new().unwrap());
        let mut config = configuration(&lnds, dir.path());
        let takes = |work| if work == BlockingWork::LogSync { SYNC } else { Duration::ZERO };
        let blocking = BlockingRunner::inline(takes);
        let wiring = ReplicaDependencies {
            net: Some(wires.net.net_of(REPLICA)),
            blocking: blocking.clone(),
            clock: Arc::new(clock),
            engine: Arc::new(MemoryEngine::new(1)),
            archive: Arc::new(Arc::new(MemoryArchive::default())),
            ..ReplicaDependencies::default()
        };
        if let Some(backup) = backup {
            config.cluster.name = "restored".into();
            let plan = RestorePlan {
                data_dir: dir.path().into(),
                cluster_id: replica_config(&config, &keys).cluster_id,
                replica: REPLICA,
                address: config.cluster.initial_members[&REPLICA].clone(),
            };
            mux_raft::testing::restore_alone(backup, &plan, (&*wiring.engine, &*wiring.archive), false);
        }
        let replica =
            Replica::start_awaiting_proxies(replica_config(&config, &keys), wiring, None).await.unwrap();
        let consensus = Arc::clone(&replica) as Arc<dyn Consensus>;
        let (lnd, clock_of_node) = (Arc::new(wires.clone()), Arc::new(clock));
        let wiring = NodeWiring {
            lnd,
            met: VerifiedNodes::default(),
            blocking,
            clock: clock_of_node,
            webhooks: Default::default(),
        };
        let mut of_node = NodeConfig::of(&config, &keys);
        if !security.paying_nodes.is_empty() {
            of_node.auth = ApiAuth::Macaroon;
        }
        let node = Node::start(of_node, security, keys, consensus, Arc::new(Readiness::default()), wiring);
        let node = Box::pin(node).await.unwrap();
        wires.net.listen("api", node.routes());
        let mut peers: Vec<Arc<dyn FrontPeer>> = Vec::new();
        for alias in ALIASES {
            let controls = wires.channel(&format!("{alias}:control"));
            peers.push(Arc::new(LndPeer::over(controls).await.unwrap()));
        }
        let payer = Payer::new(peers, Arc::new(Ledger::default()), RetryPolicy::default(), 1);
        let world = Self { wires, clock, lnds, replica, node, payer, _dir: dir };
        world.both_links_up().await;
        world
    }

    async fn both_links_up(&self) {
        eventually("both links are up, and their channels known", || {
            let links = self.node.links().status();
            let up = links.iter().filter(|link| link.phase == LinkPhase::Up);
            up.filter(|link| link.receivable_msat.is_some()).count() == ALIASES.len()
        })
        .await;
        let healthy = || self.replica.state().read(|state| state.nodes().healthy_front_nodes().count());
        eventually("both LNDs are healthy", || healthy() == ALIASES.len()).await;
    }

    fn invoices(&self) -> InvoiceServiceClient<PeerChannel> {
        InvoiceServiceClient::new(self.wires.channel("api"))
    }

    async fn add(&self) -> AddInvoiceResponse {
        let request = AddInvoiceRequest { amount_msat: AMOUNT_MSAT, ..AddInvoiceRequest::default() };
        soon(self.invoices().add_invoice(request)).await.unwrap().into_inner()
    }

    async fn state_of(&self, invoice: &AddInvoiceResponse) -> InvoiceState {
        let request = GetInvoiceRequest { hash: invoice.hash.clone(), consistency: 0 };
        let answer = soon(self.invoices().get_invoice(request)).await.unwrap().into_inner();
        answer.invoice.unwrap().state()
    }

    async fn until(&self, invoice: &AddInvoiceResponse, wanted: InvoiceState) {
        soon(async {
            while self.state_of(invoice).await != wanted {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        })
        .await;
    }

    /// Pays an invoice in two parts, one through each LND node.
    fn pay(&self, invoice: &AddInvoiceResponse) -> impl Future<Output = PaymentId> + Send + use<> {
        let plan = PaymentPlan::new("two parts", &invoice.payment_request, ALIASES.len());
        let payer = self.payer.clone();
        async move { payer.pay(&plan).await.unwrap() }
    }

    fn end_of(&self, payment: PaymentId) -> Vec<PaymentOutcome> {
        self.payer.ledger().payment(payment).ends
    }

    async fn hold(&self) {
        let settings = Settings { auto_settle: Some(false), ..Settings::default() };
        let request = UpdateSettingsRequest { settings: Some(settings) };
        let mut cluster = ClusterServiceClient::new(self.wires.channel("api"));
        soon(cluster.update_settings(request)).await.unwrap();
    }

    async fn stop(self) {
        self.node.stop().await;
        self.replica.shutdown().await;
    }
}

fn keys() -> ClusterKeys {
    ClusterKeys::derive(&ClusterSeed::from_bytes([9; 32]))
}

/// Builds the configuration of a single-replica cluster. The files that it names do not exist.
fn configuration(lnds: &[Lnd], dir: &Path) -> Config {
    let mut text = format!(
        r#"
        [cluster]
        name = "mux"
        network = "regtest"
        seed_file = "nowhere"
        replica_id = 1
        initial_members = {{ 1 = "replica-1:7401" }}
        [raft]
        listen = "192.0.2.1:1"
        tls_ca = "nowhere"
        tls_cert = "nowhere"
        tls_key = "nowhere"
        data_dir = "{}"
        [api]
        listen = "192.0.2.1:2"
        tls_cert = "nowhere"
        tls_key = "nowhere"
        auth = "none"
        "#,
        dir.display()
    );
    for Lnd { config, running, .. } in lnds {
        let (alias, pubkey) = (&config.alias, running.identity_pubkey());
        write!(
            text,
            r#"
            [[front_nodes]]
            pubkey = "{pubkey}"
            alias = "{alias}"
            macaroon = "{alias}.macaroon"
            endpoints = [{{ address = "{alias}:10009", tls_cert = "nowhere" }}]
            "#
        )
        .unwrap();
    }
    toml::from_str(&text).unwrap()
}

#[test]
fn a_whole_replica_and_its_lnds_take_payments_in_one_thread_without_sockets() {
    simulate(async {
        let mut world = SingleReplicaFixture::start().await;

        let invoice = world.add().await;
        let payment = soon(world.pay(&invoice)).await;
        assert_eq!(world.end_of(payment), [PaymentOutcome::Settled]);
        world.until(&invoice, InvoiceState::Settled).await;
        for lnd in &world.lnds {
            let htlcs = lnd.htlcs();
            assert!(htlcs.len() == 1 && htlcs[0].node_paid, "{htlcs:?}");
        }

        // Both nodes hold a part. One of them restarts from its database and replays its part.
        world.hold().await;
        let invoice = world.add().await;
        let paying = tokio::spawn(world.pay(&invoice));
        world.until(&invoice, InvoiceState::Accepted).await;
        let (wires, clock) = (world.wires.clone(), world.clock);
        world.lnds[ALICE].restart(&wires, clock);
        let settle = SettleInvoiceRequest { hash: invoice.hash.clone(), ..SettleInvoiceRequest::default() };
        soon(world.invoices().settle_invoice(settle)).await.unwrap();
        let payment = soon(paying).await.unwrap();
        assert_eq!(world.end_of(payment), [PaymentOutcome::Settled]);
        world.until(&invoice, InvoiceState::Settled).await;
        let deliveries: Vec<u32> = world.lnds.iter().map(|lnd| lnd.htlcs()[1].offers).collect();
        assert_eq!(deliveries, [2, 1], "the restarted node must replay its part");
        assert!(world.lnds.iter().all(|lnd| lnd.htlcs()[1].node_paid));
        world.stop().await;
    });
}

/// `ListChannels` is slow when LND's database is busy (LND issue 8009).
#[test]
fn payments_continue_when_list_channels_is_slow() {
    simulate(async {
        let mut world = SingleReplicaFixture::start().await;
        world.wires.net.delay_responses("/lnrpc.Lightning/ListChannels", Duration::from_secs(25));
        let (wires, clock) = (world.wires.clone(), world.clock);
        world.lnds[ALICE].restart(&wires, clock);
        let invoice = world.add().await;
        let payment = timeout(Duration::from_secs(120), world.pay(&invoice)).await.unwrap();
        assert_eq!(world.end_of(payment), [PaymentOutcome::Settled]);
        // Once the replica has one `ListChannels` response, it recognizes new HTLCs from LND's events alone.
        let invoice = world.add().await;
        let payment = soon(world.pay(&invoice)).await;
        assert_eq!(world.end_of(payment), [PaymentOutcome::Settled]);
        world.stop().await;
    });
}
