//! Real LND nodes on a chain of their own, and a cluster in front of them.

#![allow(unreachable_pub)] // as if it were a library
#![allow(clippy::unwrap_used, clippy::panic)] // test code, outside of test functions

mod beside;
mod chain;
mod forwards;
mod held;
mod node;
mod payments;
mod rpc;

pub use beside::Firewall;
pub use held::{HELD_MSAT, Held, Payee};
pub use node::Lnd;
pub use payments::{Payments, invoice};
pub use rpc::{Payment, SendPayment};

use chain::Chain;
use mux_proto::{
    lnrpc::WalletState,
    mux::v1::{AddInvoiceResponse, Invoice, InvoiceState},
};
use mux_raft::types::PaymentHash;
use mux_testbed::cluster::{Beside, Cluster, ClusterOptions, Executable, ReplicaClient, until};
use payments::AMOUNT_MSAT;
use std::{
    cell::RefCell,
    collections::HashMap,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};
use tempfile::TempDir;

/// What may take a while on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Environment variable: the `demo` executable that runs replicas and proxies, if not the one of this build.
const EXECUTABLE: &str = "MUX_TEST_EXECUTABLE";

/// So many blocks, and simnet has segregated witness.
const BLOCKS_FIRST: u32 = 400;

/// Of each channel, in satoshi: no more than every LND takes.
const CAPACITY: i64 = 16_000_000;

/// What a payer is started with. It signs for all that it sent in this time at once, so that payments made together arrive
/// in one package; and it tells of attempts that failed.
const PAYER: &[&str] = &[
    "--channel-commit-interval=200ms",
    "--keep-failed-payment-attempts",
    "--bitcoin.defaultremotedelay=200",
];

/// What `PAYER` demands of front nodes. It ends after the cluster would call an unresolved HTLC UNCONFIRMED.
pub const CSV_DELAY: u32 = 200;

/// The calls that docs/getting-started.md tells to permit.
pub const PERMISSIONS: &[&str] = &[
    "/lnrpc.Lightning/GetInfo",
    "/lnrpc.Lightning/ListChannels",
    "/lnrpc.Lightning/SubscribeChannelEvents",
    "/lnrpc.Lightning/LookupHtlcResolution",
    "/lnrpc.Lightning/ClosedChannels",
    "/routerrpc.Router/HtlcInterceptor",
    "/routerrpc.Router/SubscribeHtlcEvents",
    "/chainrpc.ChainNotifier/RegisterBlockEpochNtfn",
    "/chainrpc.ChainKit/GetBlockHash",
    "/chainrpc.ChainKit/GetBlock",
    "/lnrpc.Lightning/CloseChannel",
    "/lnrpc.Lightning/AddInvoice",
];

/// The real programs.
pub struct Programs {
    lnd: PathBuf,
    btcd: PathBuf,
}

impl Programs {
    /// Finds them on the PATH. The error names what is missing.
    pub fn find() -> Result<Self, String> {
        let on_path = |name: &str| {
            let path = std::env::var_os("PATH").unwrap_or_default();
            std::env::split_paths(&path).map(|dir| dir.join(name)).find(|file| file.is_file())
        };
        match (on_path("lnd"), on_path("btcd")) {
            (Some(lnd), Some(btcd)) => Ok(Self { lnd, btcd }),
            (None, Some(_)) => Err("put lnd on the PATH".to_owned()),
            (Some(_), None) => Err("put btcd on the PATH".to_owned()),
            (None, None) => Err("put lnd and btcd on the PATH".to_owned()),
        }
    }
}

/// Payers with a channel to each of the front nodes, and a cluster that receives over them.
pub struct Network {
    pub cluster: Cluster,
    /// The first gets what blocks pay.
    pub payers: Vec<Lnd>,
    pub fronts: Vec<Lnd>,
    /// Beside each of them, or none.
    pub proxies: Vec<Beside>,
    /// The front nodes' own: payers go on while it stands still.
    pub fronts_chain: Chain,
    pub chain: Chain,
    began: Instant,
    /// Last, so that it is removed after the processes are gone.
    dir: Files,
}

impl Network {
    /// `is_proxied`: a `muxd proxy` stands beside each front node, with one interceptor beside the cluster.
    pub async fn start(
        programs: &Programs,
        payers: &[&'static str],
        fronts: &[&'static str],
        is_proxied: bool,
    ) -> Self {
        let began = Instant::now();
        let dir = Files(tempfile::Builder::new().prefix("mux-real-lnd-").tempdir().unwrap());
        let mut chain = Chain::start(programs, dir.0.path(), "btcd", None).await;
        let payers = start_all(programs, dir.0.path(), payers, &chain, PAYER).await;
        chain.restart_for(&payers[0].address().await).await;
        chain.mine(BLOCKS_FIRST).await;
        let fronts_chain = Chain::start(programs, dir.0.path(), "btcd-of-front-nodes", Some(&chain)).await;
        until("the front nodes' btcd has the blocks", PATIENCE, || async {
            (fronts_chain.height().await.ok()? >= u64::from(BLOCKS_FIRST)).then_some(())
        })
        .await
        .unwrap();
        let fronts = start_all(programs, dir.0.path(), fronts, &fronts_chain, node::FRONT_NODE).await;
        // Replicas are started again later: a build meanwhile must not change what they are.
        let executable = dir.0.path().join("demo");
        let source = std::env::var_os(EXECUTABLE).unwrap_or_else(|| env!("CARGO_BIN_EXE_demo").into());
        std::fs::copy(source, &executable).unwrap();
        let options = ClusterOptions {
            lnds: 0,
            dir: Some(dir.0.path().join("mux")),
            settings: vec![
                ("cluster.network".to_owned(), "\"simnet\"".to_owned()),
                // As `muxd init` wrote it up to 0.6.0. Later versions must raise it to their default.
                ("links.rescue_margin_blocks".to_owned(), "4".to_owned()),
            ],
            ..ClusterOptions::new(Executable::at(executable))
        };
        let executable = options.executable.clone();
        let cluster = Cluster::start(options).await.unwrap();
        let proxies = Vec::new();
        let mut network = Self { cluster, proxies, payers, fronts, fronts_chain, chain, began, dir };
        network.fund().await;
        for at in 0..network.fronts.len() {
            let mut endpoint = network.fronts[at].grpc;
            if is_proxied {
                let proxy = beside::start(&executable, network.dir.0.path(), &network.fronts[at]).await;
                endpoint = proxy.address;
                network.proxies.push(proxy);
            }
            network.add(&network.fronts[at], endpoint).await;
        }
        network.wait_ready().await;
        network
    }

    /// Blocks that every running node has seen.
    pub async fn mine(&self, blocks: u32) {
        self.chain.mine(blocks).await;
        for lnd in self.fronts.iter().chain(&self.payers).filter(|lnd| !lnd.is_stopped) {
            lnd.follow(&self.chain).await;
        }
    }

    async fn fund(&self) {
        // A wallet spends coins of blocks only after the next ones.
        self.mine(2).await;
        for lnd in self.fronts.iter().chain(&self.payers) {
            lnd.wait_state(WalletState::ServerActive).await;
        }
        let [first, others @ ..] = &*self.payers else { panic!("nobody pays") };
        let mut sat_by_address = HashMap::new();
        for front in &self.fronts {
            // For the fees of a close.
            sat_by_address.insert(front.address().await, CAPACITY);
        }
        for payer in others {
            sat_by_address.insert(payer.address().await, CAPACITY * (self.fronts.len() as i64 + 1));
        }
        let fund = rpc::SendMany { sat_by_address, sat_per_vbyte: 10 };
        self.spend(first, "/lnrpc.Lightning/SendMany", &fund).await;
        for payer in &self.payers {
            for front in &self.fronts {
                self.open_channel(payer, front).await;
            }
        }
        self.mine(6).await;
        self.wait_channels().await;
    }

    async fn open_channel(&self, payer: &Lnd, front: &Lnd) {
        let addr = rpc::PeerAddress { pubkey: front.pubkey.clone(), host: front.peers.to_string() };
        let connect = rpc::ConnectPeer { addr: Some(addr) };
        let _: rpc::Nothing = payer.client.call("/lnrpc.Lightning/ConnectPeer", connect).await.unwrap();
        let open = rpc::OpenChannel {
            sat_per_vbyte: 10,
            node_pubkey: hex::decode(&front.pubkey).unwrap(),
            local_funding_amount: CAPACITY,
        };
        self.spend(payer, "/lnrpc.Lightning/OpenChannelSync", &open).await;
    }

    /// Asks a payer for a transaction until it has the coins, and confirms it.
    async fn spend<Ask: prost::Message + Default + Clone + 'static>(
        &self,
        payer: &Lnd,
        method: &'static str,
        ask: &Ask,
    ) {
        let refused = RefCell::new(None);
        let sent = until(method, PATIENCE, || async {
            let said = payer.client.call::<Ask, rpc::Nothing>(method, ask.clone()).await;
            said.map_err(|status| refused.replace(Some(status))).ok()
        });
        sent.await.unwrap_or_else(|error| panic!("{error}: {refused:?}"));
        let known = || async { self.chain.has_transactions().await.then_some(()) };
        until("the transaction is known", PATIENCE, known).await.unwrap();
        self.mine(1).await;
    }

    /// Writes the macaroon that replicas use for this front node, and returns its path.
    pub async fn bake(&self, front: &Lnd, calls: &[&str]) -> PathBuf {
        let permission =
            |call: &&str| rpc::Permission { entity: "uri".to_owned(), action: (*call).to_owned() };
        let permissions = calls.iter().map(permission).collect();
        let bake = rpc::BakeMacaroon { permissions, allow_external_permissions: true };
        let baked = front.client.call("/lnrpc.Lightning/BakeMacaroon", bake).await;
        let rpc::Macaroon { hex } = baked.unwrap();
        let macaroon = self.dir.0.path().join(front.name).join("mux.macaroon");
        std::fs::write(&macaroon, hex::decode(hex).unwrap()).unwrap();
        macaroon
    }

    /// Makes it a front node of the running cluster, as an operator does. `endpoint`: where replicas connect.
    async fn add(&self, front: &Lnd, endpoint: SocketAddr) {
        let macaroon = self.bake(front, PERMISSIONS).await;
        let (address, cert, macaroon) =
            (endpoint.to_string(), front.tls_cert.display().to_string(), macaroon.display().to_string());
        let mut arguments = vec!["front-node", "add", &front.pubkey, "--alias", front.name];
        arguments.extend(["--endpoint", &address, "--lnd-cert", &cert, "--lnd-macaroon", &macaroon]);
        let added = self.cluster.muxcli(0, &arguments).await.unwrap();
        assert!(added.done(), "{added:?}");
    }

    /// Tells where the test is, so that a failure has a name.
    pub fn step(&self, rule: &str) {
        println!("{:6.1} s  {rule}", self.began.elapsed().as_secs_f64());
    }

    /// Of every replica.
    pub fn clients(&self) -> Vec<ReplicaClient> {
        self.cluster.replicas.iter().map(|replica| replica.client.clone()).collect()
    }

    /// The first payer's channel to a front node.
    pub async fn channel_to(&self, front: usize) -> u64 {
        let channels = self.payers[0].channels().await;
        let mut channels = channels.iter();
        channels.find(|channel| channel.remote_pubkey == self.fronts[front].pubkey).unwrap().chan_id
    }

    /// How many lines of the replicas' logs say this.
    pub fn told(&self, text: &str) -> usize {
        let count = |log: &Path| std::fs::read_to_string(log).unwrap().matches(text).count();
        self.cluster.replicas.iter().map(|replica| count(replica.process.log())).sum()
    }

    /// The first payer pays over this channel alone, and it must succeed.
    pub async fn pay_over(&self, chan_id: u64, invoice: &AddInvoiceResponse) -> Payment {
        let ask = SendPayment { outgoing_chan_ids: vec![chan_id], ..SendPayment::to(invoice) };
        let payment = self.payers[0].client.pay(ask).await.unwrap();
        assert!(payment.well(), "{payment:?}");
        payment
    }

    /// Waits until an invoice is like that.
    pub async fn wait_state(&self, hash: PaymentHash, state: InvoiceState) -> Invoice {
        until(&format!("{hash} is {state:?}"), PATIENCE, || async {
            let invoice = self.cluster.replicas[0].client.invoice(hash).await.ok()??;
            (invoice.state() == state).then_some(invoice)
        })
        .await
        .unwrap()
    }

    /// Payers and cluster say the same of each payment: what is paid is received, and nothing else.
    pub async fn agree(&self, payments: &[Payment]) {
        for payment in payments {
            let (state, received) =
                if payment.well() { (InvoiceState::Settled, AMOUNT_MSAT) } else { (InvoiceState::Open, 0) };
            let invoice = self.wait_state(payment.hash(), state).await;
            assert_eq!(invoice.amount_received_msat, received, "{payment:?} {invoice:?}");
        }
    }

    /// Waits until every replica runs and every front node's stream is held.
    pub async fn wait_ready(&self) {
        until("the cluster is ready", PATIENCE, || async {
            for replica in &self.cluster.replicas {
                let status = replica.client.status().await.ok()?;
                let held = status.front_nodes.iter().filter(|front| front.session_confirmed && front.healthy);
                if !status.quorum || held.count() != self.fronts.len() {
                    return None;
                }
            }
            Some(())
        })
        .await
        .unwrap();
    }

    /// Ends everything, and waits until it is gone.
    pub async fn end(mut self) {
        for proxy in &mut self.proxies {
            proxy.kill_all().await.unwrap();
        }
        let replicas = self.cluster.replicas.iter_mut().map(|replica| &mut replica.process);
        let lnds = self.fronts.iter_mut().chain(&mut self.payers).map(|lnd| &mut lnd.process);
        let chains = [&mut self.fronts_chain.process, &mut self.chain.process];
        for process in replicas.chain(lnds).chain(chains) {
            process.kill().await.unwrap();
        }
    }

    /// Waits until every payer can pay over every front node.
    pub async fn wait_channels(&self) {
        until("the channels can be paid over", PATIENCE, || async {
            for payer in &self.payers {
                if payer.usable_channels().await != self.fronts.len() {
                    return None;
                }
            }
            Some(())
        })
        .await
        .unwrap();
    }
}

async fn start_all(
    programs: &Programs,
    dir: &Path,
    names: &[&'static str],
    chain: &Chain,
    flags: &[&str],
) -> Vec<Lnd> {
    let mut lnds = Vec::new();
    for name in names {
        lnds.push(Lnd::start(programs, dir, name, chain, flags).await);
    }
    lnds
}

/// Of everybody; kept for a look if the test fails.
struct Files(TempDir);

impl Drop for Files {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.disable_cleanup(true);
            eprintln!("what the nodes left is in {}", self.0.path().display());
        }
    }
}

/// Two that were free a moment ago.
fn free_ports() -> [SocketAddr; 2] {
    mux_testbed::cluster::ports::free(2).unwrap().try_into().unwrap()
}
