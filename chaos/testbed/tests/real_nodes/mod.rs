//! A private chain with real Lightning nodes, and a cluster that receives payments through them.

#![allow(unreachable_pub)] // shared test code
#![allow(clippy::unwrap_used, clippy::panic)] // test code, outside of test functions

#[macro_use]
mod backend;

mod big_node;
mod chain;
mod circuitbreaker;
mod cln_node;
mod comeback;
mod differential;
mod disaster;
mod discounts;
mod failover;
mod firewall;
mod firewall_bursts;
mod forward_script;
mod forwards;
mod front_nodes;
mod guarantees;
mod guide;
mod hints;
mod hold_invoice;
mod hub;
mod installations;
mod internal;
mod jammer;
mod jamming;
mod jamming_figures;
mod leader_election;
mod ledger;
mod mixed;
mod move_in;
mod node;
mod offers;
mod partial_payouts;
mod payments;
mod payout_choice;
mod payout_differential;
mod payout_restarts;
pub mod payouts;
mod proxy;
mod receiving;
mod relayed_calls;
mod remote_signer;
mod shop;
mod store;
mod taproot;
mod unattended;
mod wallet;

pub use backend::Backend;
pub use hold_invoice::{HELD_MSAT, HoldInvoice, Payee};
pub use mux_testbed::real::{PERMISSIONS, TIMEOUT};
pub use node::Lnd;
pub use payments::{BackgroundPayments, invoice};
pub use proxy::Firewall;
pub use rpc::{Client as RpcClient, Payment, SendPayment, tls};

use chain::Chain;
use cln_node::Cln;
use mux_proto::{
    lnrpc::WalletState,
    mux::v1::{AddInvoiceResponse, Invoice, InvoiceState},
};
use mux_raft::types::PaymentHash;
use mux_testbed::cluster::{Cluster, ClusterOptions, Executable, ProxyProcess, ReplicaClient, until};
use mux_testbed::real::{BLOCKS_FIRST, CAPACITY, Peer, on_path, rpc};
use payments::AMOUNT_MSAT;
use std::{
    cell::RefCell,
    collections::HashMap,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Instant,
};
use tempfile::TempDir;

/// Environment variable: the `demo` executable that runs replicas and proxies. Defaults to the one from this build.
const EXECUTABLE: &str = "MUX_TEST_EXECUTABLE";

/// LND flags for payers. The commit interval batches concurrent payments into one forwarding package, and failed
/// attempts stay visible.
const PAYER: &[&str] = &[
    "--channel-commit-interval=200ms",
    "--keep-failed-payment-attempts",
    "--bitcoin.defaultremotedelay=200",
];

/// The CSV delay in blocks that `PAYER` imposes on front nodes. It expires after the cluster would mark an unresolved
/// HTLC as UNCONFIRMED.
pub const CSV_DELAY: u32 = 200;

/// Payers with a channel to each front node, and a cluster that receives through those nodes.
pub struct Network {
    pub cluster: Cluster,
    /// The paying nodes. The first one receives the block rewards.
    pub payers: Vec<Lnd>,
    pub backend: Backend,
    /// The front nodes, if the backend is LND. [`Self::front`] works for both kinds.
    pub fronts: Vec<Lnd>,
    /// The front nodes, if the backend is CLN.
    cln_fronts: Vec<Cln>,
    /// One proxy per front node, or none.
    pub proxies: Vec<ProxyProcess>,
    /// A separate chain backend for the front nodes, so that payers keep working while it is paused.
    pub fronts_chain: Chain,
    pub chain: Chain,
    began: Instant,
    _database: Option<store::Postgres>,
    /// Declared last, so that the directory is removed after the processes are killed.
    dir: NetworkDir,
}

impl Network {
    /// Starts and funds the network. With `is_proxied`, each front node gets a `muxd proxy` that has a listener for one
    /// additional interceptor.
    pub async fn start(
        backend: Backend,
        payers: &[&'static str],
        fronts: &[&'static str],
        is_proxied: bool,
    ) -> Self {
        let network = Self::without_channels(backend, (payers, PAYER), (fronts, &[])).await;
        Self::connect(network, is_proxied).await
    }

    /// Starts a payer and a front node with a proxy, and replicas that hold the feature level.
    pub async fn start_at_level(backend: Backend, level: u16) -> Self {
        let network =
            Self::with_cluster(backend, 0, Some(level), (&["payer"], PAYER), (&["alice"], &[])).await;
        Self::connect(network, true).await
    }

    /// Starts a payer with a zero-conf channel to an LND front node that has a proxy.
    pub async fn with_zero_conf_channel(backend: Backend) -> Self {
        let mut network = Box::pin(Self::open_zero_conf_channel(backend, &[])).await;
        network.wait_channels().await;
        network.add_front_nodes(true).await;
        network
    }

    /// Starts those two nodes with these additional flags, and a cluster that has no front nodes yet.
    async fn open_zero_conf_channel(backend: Backend, flags: &[&str]) -> Self {
        const ZERO_CONF: &[&str] = &["--protocol.option-scid-alias", "--protocol.zero-conf"];
        const ANCHORS: i32 = 3;
        let (payer_flags, front_flags) = ([PAYER, ZERO_CONF, flags].concat(), [ZERO_CONF, flags].concat());
        let network =
            Self::without_channels(backend, (&["payer"], &payer_flags), (&["alice"], &front_flags)).await;
        let (payer, front) = (&network.payers[0], &network.fronts[0]);
        let public = rpc::OpenChannel::to(&front.pubkey, CAPACITY);
        let open = rpc::OpenChannel { zero_conf: true, commitment_type: ANCHORS, ..public };
        tokio::select! {
            ended = Box::pin(front.client.accept_zero_conf()) => panic!("the acceptor ended: {ended:?}"),
            () = Box::pin(network.open_channel(payer, front, open)) => {}
        }
        assert!(front.channel_with(payer).await.zero_conf);
        payer.channel_with(front).await;
        network
    }

    /// Opens a channel from each payer to each front node, and adds the front nodes to the cluster.
    async fn connect(mut network: Self, is_proxied: bool) -> Self {
        for payer in &network.payers {
            for front in network.front_nodes() {
                network.open_channel(payer, front, rpc::OpenChannel::to(&front.pubkey, CAPACITY)).await;
            }
        }
        network.mine(network.backend.confirmations()).await;
        network.wait_channels().await;
        network.add_front_nodes(is_proxied).await;
        network
    }

    /// Starts and funds the nodes, given as names and flags, and starts a cluster that has no front nodes yet.
    async fn without_channels(
        backend: Backend,
        payers: (&[&'static str], &[&str]),
        fronts: (&[&'static str], &[&str]),
    ) -> Self {
        Self::with_cluster(backend, 0, None, payers, fronts).await
    }

    async fn with_cluster(
        backend: Backend,
        absent_replicas: u16,
        level_hold: Option<u16>,
        (payers, payer_flags): (&[&'static str], &[&str]),
        (fronts, front_flags): (&[&'static str], &[&str]),
    ) -> Self {
        let began = Instant::now();
        let dir = NetworkDir(tempfile::Builder::new().prefix("mux-real-").tempdir().unwrap());
        let mut chain = Chain::start(backend, dir.0.path(), "btcd", None).await;
        let (first, others) = payers.split_at(1);
        let mut payers = start_all(backend.of_peers(), dir.0.path(), first, &chain, payer_flags).await;
        payers[0].become_miner(&mut chain).await.unwrap();
        payers.extend(start_all(backend.of_peers(), dir.0.path(), others, &chain, payer_flags).await);
        let fronts_chain = Chain::start(backend, dir.0.path(), "btcd-of-front-nodes", Some(&chain)).await;
        wait_until("the front nodes' btcd has the blocks", || async {
            (fronts_chain.height().await.ok()? >= u64::from(BLOCKS_FIRST)).then_some(())
        })
        .await;
        // Copy the executable, so that a concurrent build cannot change what restarted replicas run.
        let executable = dir.0.path().join("demo");
        let source = std::env::var_os(EXECUTABLE).unwrap_or_else(|| env!("CARGO_BIN_EXE_demo").into());
        std::fs::copy(source, &executable).unwrap();
        let executable = Executable::at(executable);
        let (mut lnd_fronts, mut cln_fronts, mut database) = (Vec::new(), Vec::new(), None);
        if backend.is_cln() {
            for name in fronts {
                cln_fronts.push(
                    Cln::start(backend, dir.0.path(), name, &fronts_chain, Some(&executable), front_flags)
                        .await,
                );
            }
        } else {
            let (of_store, server) = backend.store.start(fronts).await;
            let of_store: Vec<_> = of_store.iter().map(String::as_str).collect();
            let flags = [node::FRONT_NODE, front_flags, &of_store].concat();
            (lnd_fronts, database) =
                (start_all(backend, dir.0.path(), fronts, &fronts_chain, &flags).await, server);
        }
        let options = ClusterOptions {
            lnds: 0,
            absent_replicas,
            start_as: mux_testbed::cluster::StartOptions { level_hold, ..Default::default() },
            dir: Some(dir.0.path().join("mux")),
            settings: vec![("cluster.network".to_owned(), format!("{:?}", backend.network))],
            ..ClusterOptions::new(executable)
        };
        let cluster = Cluster::start(options).await.unwrap();
        let proxies = Vec::new();
        let network = Self {
            cluster,
            proxies,
            payers,
            backend,
            fronts: lnd_fronts,
            cln_fronts,
            fronts_chain,
            chain,
            began,
            _database: database,
            dir,
        };
        network.fund().await;
        network
    }

    /// Runs `muxcli --json` with these space-separated arguments, and returns its output.
    async fn muxcli(&self, arguments: &str) -> serde_json::Value {
        let arguments: Vec<_> = ["--json"].into_iter().chain(arguments.split(' ')).collect();
        let output = self.cluster.muxcli(0, &arguments).await.unwrap();
        assert!(output.done(), "{arguments:?}: {output:?}");
        serde_json::from_str(&output.out).unwrap()
    }

    /// Repeats a `muxcli` command until its output fits, and returns that output.
    async fn wait_output(
        &self,
        arguments: &str,
        fits: impl Fn(&serde_json::Value) -> bool,
    ) -> serde_json::Value {
        let last = RefCell::default();
        // Replicas query LND's graph only once a minute.
        let found = until("muxcli shows the expected output", 2 * TIMEOUT, || async {
            last.replace(self.muxcli(arguments).await);
            fits(&last.borrow()).then_some(())
        });
        found.await.unwrap_or_else(|error| panic!("{error}: {arguments}: {:#}", last.borrow()));
        last.take()
    }

    /// Mines blocks and waits until every running node has seen them.
    pub async fn mine(&self, blocks: u32) {
        self.chain.mine(blocks).await;
        for lnd in self.fronts.iter().chain(&self.payers).filter(|lnd| !lnd.is_stopped) {
            lnd.follow(&self.chain).await.unwrap();
        }
        for cln in self.cln_fronts.iter().filter(|cln| !cln.is_stopped) {
            cln.follow(&self.chain).await;
        }
    }

    async fn fund(&self) {
        self.mine(1).await;
        for lnd in self.fronts.iter().chain(&self.payers) {
            lnd.wait_state(WalletState::ServerActive).await;
        }
        // The wallet can spend block rewards only after a block that follows its rescan.
        self.mine(1).await;
        let [first, others @ ..] = &*self.payers else { panic!("the network needs a payer") };
        let mut sat_by_address = HashMap::new();
        for front in &self.fronts {
            // Funds for the fees of a channel close.
            sat_by_address.insert(front.address().await, CAPACITY);
        }
        for front in &self.cln_fronts {
            sat_by_address.insert(front.address().await, CAPACITY);
        }
        for payer in others {
            sat_by_address.insert(payer.address().await, CAPACITY * (self.front_nodes().count() as i64 + 1));
        }
        let fund = rpc::SendMany { sat_by_address, sat_per_vbyte: 10 };
        self.publish(first, "/lnrpc.Lightning/SendMany", &fund).await;
        self.mine(1).await;
    }

    async fn open_channel(&self, from: &Lnd, to: &Peer, open: rpc::OpenChannel) {
        from.open_channel(&self.chain, to, &open).await.unwrap();
        self.mine(1).await;
    }

    /// Publishes the funding transaction of another channel from this payer to the first front node.
    pub async fn begin_opening(&self, payer: usize) {
        let open = rpc::OpenChannel::to(&self.front(0).pubkey, CAPACITY / 2);
        self.publish(&self.payers[payer], "/lnrpc.Lightning/OpenChannelSync", &open).await;
    }

    /// Confirms the pending channels. Returns the newest channel of each of these payers, once it is usable.
    pub async fn confirm_openings(&self, payers: &[usize]) -> Vec<u64> {
        self.mine(6).await;
        let mut newest = Vec::new();
        for payer in payers.iter().map(|payer| &self.payers[*payer]) {
            let usable = || async {
                let channels = payer.channels().await;
                let is_open = payer.info().await.num_pending_channels == 0;
                let is_usable = is_open && payer.usable_channels().await == channels.len();
                channels.iter().map(|channel| channel.chan_id).max().filter(|_| is_usable)
            };
            newest.push(wait_until("the channels are usable", usable).await);
        }
        newest
    }

    /// Retries a call that publishes a transaction until the payer has the coins.
    async fn publish<Req: prost::Message + Default + Clone + 'static>(
        &self,
        payer: &Lnd,
        method: &'static str,
        ask: &Req,
    ) {
        payer.publish(&self.chain, method, ask).await.unwrap();
    }

    async fn wait_mempool(&self) {
        self.chain.wait_mempool().await.unwrap();
    }

    /// Writes the macaroon that replicas use for this front node, and returns its path.
    pub async fn bake(&self, front: &Lnd, calls: &[&str]) -> PathBuf {
        self.bake_to("mux.macaroon", front, calls).await
    }

    async fn bake_to(&self, file_name: &str, front: &Lnd, calls: &[&str]) -> PathBuf {
        front.bake(file_name, calls).await.unwrap()
    }

    /// Prints the next step of the test, to show where a failure happened.
    pub fn step(&self, rule: &str) {
        println!("{:6.1} s  {rule}", self.began.elapsed().as_secs_f64());
    }

    /// Returns a client for each replica.
    pub fn clients(&self) -> Vec<ReplicaClient> {
        self.cluster.replicas.iter().map(|replica| replica.client.clone()).collect()
    }

    /// Returns a client that calls a replica as if it were an LND node.
    pub fn replica_as_lnd(&self, at: usize) -> rpc::Client {
        let mut client = rpc::Client::new(self.cluster.replicas[at].grpc, &self.cluster.tls_cert);
        let macaroon =
            std::fs::read(self.cluster.lnd_macaroon(muxd_replica::macaroon::Standard::Admin)).unwrap();
        client.macaroon = Some(hex::encode(macaroon).parse().unwrap());
        client
    }

    /// Returns the id of the first payer's channel to a front node.
    pub async fn channel_to(&self, front: usize) -> u64 {
        let channels = self.payers[0].channels().await;
        let mut channels = channels.iter();
        channels.find(|channel| channel.remote_pubkey == self.front(front).pubkey).unwrap().chan_id
    }

    /// Counts the occurrences of `text` in the log output of all replicas.
    pub fn count_logged(&self, text: &str) -> usize {
        let count = |log: &Path| std::fs::read_to_string(log).unwrap().matches(text).count();
        self.cluster.replicas.iter().map(|replica| count(replica.process.log())).sum()
    }

    /// Pays from the first payer through this channel only, and asserts that the payment succeeds.
    pub async fn pay_over(&self, chan_id: u64, invoice: &AddInvoiceResponse) -> Payment {
        let ask = SendPayment { outgoing_chan_ids: vec![chan_id], ..SendPayment::to(invoice) };
        let payment = self.payers[0].client.pay(ask).await.unwrap();
        assert!(payment.succeeded(), "{payment:?}");
        payment
    }

    /// Waits until an invoice is in the given state.
    pub async fn wait_state(&self, hash: PaymentHash, state: InvoiceState) -> Invoice {
        wait_until(&format!("{hash} is {state:?}"), || async {
            let invoice = self.cluster.replicas[0].client.invoice(hash).await.ok()??;
            (invoice.state() == state).then_some(invoice)
        })
        .await
    }

    /// Asserts that the cluster received the full amount of each successful payment, and nothing for a failed one.
    pub async fn agree(&self, payments: &[Payment]) {
        for payment in payments {
            let (state, received) = if payment.succeeded() {
                (InvoiceState::Settled, AMOUNT_MSAT)
            } else {
                (InvoiceState::Open, 0)
            };
            let invoice = self.wait_state(payment.hash(), state).await;
            assert_eq!(invoice.amount_received_msat, received, "{payment:?} {invoice:?}");
        }
    }

    /// Waits until every replica has a quorum and reports every front node as healthy and linked.
    pub async fn wait_ready(&self) {
        self.wait_healthy(self.front_nodes().count()).await;
    }

    async fn wait_healthy(&self, front_nodes: usize) {
        wait_until("the cluster is ready", || async {
            for replica in &self.cluster.replicas {
                let status = replica.client.status().await.ok()?;
                let held = status.front_nodes.iter().filter(|front| front.session_confirmed && front.healthy);
                if !status.quorum || held.count() != front_nodes {
                    return None;
                }
            }
            Some(())
        })
        .await;
    }

    /// Kills all processes and waits for them to exit.
    pub async fn end(mut self) {
        for proxy in &mut self.proxies {
            proxy.kill_all().await.unwrap();
        }
        let replicas = self.cluster.replicas.iter_mut().map(|replica| &mut replica.process);
        let lnds = self.fronts.iter_mut().chain(&mut self.payers).map(|lnd| &mut lnd.process);
        let chains = [&mut self.fronts_chain.process, &mut self.chain.process];
        let clns = self.cln_fronts.iter_mut().map(|cln| &mut cln.process);
        for process in replicas.chain(lnds).chain(clns).chain(chains) {
            process.kill().await.unwrap();
        }
    }

    /// Waits until every payer can pay through every front node.
    pub async fn wait_channels(&self) {
        wait_until("the channels are usable", || async {
            for payer in &self.payers {
                if payer.usable_channels().await != self.front_nodes().count() {
                    return None;
                }
            }
            Some(())
        })
        .await;
    }
}

async fn start_all(
    backend: Backend,
    dir: &Path,
    names: &[&'static str],
    chain: &Chain,
    flags: &[&str],
) -> Vec<Lnd> {
    let mut lnds = Vec::new();
    for name in names {
        lnds.push(Lnd::start(backend, dir, name, chain, flags).await);
    }
    lnds
}

/// The temporary directory of all nodes. It is kept for inspection if the test fails.
struct NetworkDir(TempDir);

impl Drop for NetworkDir {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.disable_cleanup(true);
            eprintln!("the nodes' files are kept in {}", self.0.path().display());
        }
    }
}

/// Allocates two free ports.
fn free_ports() -> [SocketAddr; 2] {
    mux_testbed::real::free_ports().unwrap()
}

/// Polls `look` until it returns a value, and panics after [`TIMEOUT`].
pub async fn wait_until<T, F: Future<Output = Option<T>>>(what: &str, look: impl FnMut() -> F) -> T {
    until(what, TIMEOUT, look).await.unwrap()
}
