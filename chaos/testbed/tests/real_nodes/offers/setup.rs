//! The network of the offer scenarios. Each side of a channel has half of its funds.
//!
//! ```text
//! alice (LND, pays) ──────┐       ┌── near (LDK)
//!                         ├─ hub ─┼── dave (CLN)
//! carol (CLN) or bob (LND)┘       └── edge ┄┄ far (LDK), erin (CLN), both unannounced
//! ```
//!
//! On a CLN backend, both front nodes carry onion messages. On an LND backend, there is no CLN, alice runs the backend,
//! and only bob carries them. The hub and the edge are LND nodes that ignore messages from strangers.

use super::customer::Customer;
use crate::network::payouts::{Payouts, bake_paying};
use crate::network::wallet::Wallet;
use crate::network::{
    Backend, CAPACITY, Cln, Lnd, Network, PERMISSIONS, Peer, TIMEOUT, node::FRONT_NODE, proxy, rpc,
    wait_until,
};
use mux_proto::lnrpc::WalletState;
use mux_testbed::cluster::ProxyProcess;
use muxd_front_node::permissions::{OFFERS, PROXY};
use std::collections::HashMap;
use std::sync::Arc;

pub const RELAY_ALL: &str = "--protocol.onion-msg-relay-all";

/// The base fee of both front nodes for the hop to the virtual node. The second one also has a proportional fee.
pub const HINT_FEE_MSAT: u32 = 1_501;

/// The largest HTLC that the hub forwards to a front node. Payers split a larger payment across both.
pub const HTLC_MAX_MSAT: u64 = 300_000_000;

pub const LND_FLAGS: &[&str] = &[
    "--externalip={address}",
    "--trickledelay=50",
    "--gossip.sub-batch-delay=5ms",
    "--numgraphsyncpeers=20",
    "--historicalsyncinterval=10s",
];

/// Without the periodic sync, in which LND disconnects a CLN peer that lists channels out of order.
const ROUTER_FLAGS: &[&str] = LND_FLAGS.split_at(LND_FLAGS.len() - 1).0;

/// By default, CLN connects to announced nodes for their gossip, which would shorten the routes of messages.
const CLN_FLAGS: &[&str] =
    &["--announce-addr={address}", "--autoconnect-seeker-peers=0", "--log-level=debug"];

#[derive(derive_more::Deref, derive_more::DerefMut)]
pub struct OfferNetwork {
    #[deref]
    #[deref_mut]
    payouts: Box<Payouts>,
    /// A client with the admin macaroon for each replica.
    pub admins: Vec<rpc::Client>,
    pub near: Arc<Wallet>,
    pub far: Arc<Wallet>,
    /// Dave, and erin after [`Self::add_private_cln`].
    pub clns: Vec<Cln>,
}

impl OfferNetwork {
    pub async fn start(backend: Backend) -> Self {
        Box::pin(Self::start_with(backend, false)).await
    }

    /// With `has_two_hops`, a payment path starts at the hub for about a minute, until the replicas query the graph again.
    pub async fn start_with(backend: Backend, has_two_hops: bool) -> Self {
        let payouts = Box::pin(start_cluster(Backend { network: "regtest", ..backend })).await;
        let network = &payouts.network;
        let (dir, chain) = (network.dir.0.path(), &network.chain);
        let near = Arc::new(Wallet::start(dir, "near", chain).await);
        let far = Arc::new(Wallet::start(dir, "far", chain).await);
        let mut clns = Vec::new();
        if backend.is_cln() {
            clns.push(Cln::start(backend.without_delay(), dir, "dave", chain, None, CLN_FLAGS).await);
        }
        let admins = (0..network.cluster.replicas.len()).map(|at| network.replica_as_lnd(at)).collect();
        let this = Self { payouts, admins, near, far, clns };
        Box::pin(this.connect_customers(has_two_hops)).await;
        this
    }

    async fn connect_customers(&self, has_two_hops: bool) {
        self.network.step("the customers get their channels and the graph");
        self.open(self.hub(), self.edge(), false).await;
        self.open(self.hub(), &self.near, false).await;
        self.open(self.edge(), &self.far, true).await;
        for cln in &self.clns {
            self.open(self.hub(), cln, false).await;
        }
        if has_two_hops {
            // Only the first front node's channel is old enough to be announced.
            let starts_at_hub = |hints: &serde_json::Value| {
                hints["front_nodes"].as_array().unwrap().iter().any(|node| node["hops"] == 2)
            };
            self.network.wait_output("hints", starts_at_hub).await;
        }
        self.mine(self.network.backend.confirmations()).await;
        tokio::join!(self.near.wait_channels(1), self.far.wait_channels(1));
        self.edge().wait_in_graph(self.hub(), &self.near).await;
        self.renew_cln_policies().await;
        self.wait_gossip().await;
        self.wait_front_nodes().await;
    }

    pub async fn add_private_cln(&mut self, backend: Backend) {
        let (dir, chain) = (self.network.dir.0.path(), &self.network.chain);
        let erin = Cln::start(backend.without_delay(), dir, "erin", chain, None, &CLN_FLAGS[1..]).await;
        self.clns.push(erin);
        self.open(self.edge(), &self.clns[1], true).await;
        self.mine(6).await;
        self.clns[1].wait_channels(1).await;
        self.wait_gossip().await;
    }

    pub fn hub(&self) -> &Lnd {
        &self.network.payers[0]
    }

    pub fn edge(&self) -> &Lnd {
        &self.network.payers[1]
    }

    pub fn front(&self, name: &str) -> &Peer {
        self.network.front_nodes().find(|front| front.name == name).unwrap()
    }

    pub fn customers(&self) -> Vec<Customer> {
        let clns = self.clns.iter().map(|cln| Customer::Cln(cln.name, cln.client.clone()));
        clns.chain([&self.near, &self.far].map(|wallet| Customer::Ldk(Arc::clone(wallet)))).collect()
    }

    pub async fn open(&self, from: &Lnd, to: &Peer, private: bool) {
        self.network.open_channel(from, to, rpc::OpenChannel { private, ..balanced(to) }).await;
        self.follow().await;
    }

    pub async fn mine(&self, blocks: u32) {
        self.network.mine(blocks).await;
        self.follow().await;
    }

    async fn follow(&self) {
        let chain = &self.network.chain;
        for wallet in [&self.near, &self.far] {
            wallet.follow(chain).await;
        }
        for cln in &self.clns {
            cln.follow(chain).await;
        }
    }

    /// Waits until every replica can receive through both front nodes.
    pub async fn wait_front_nodes(&self) {
        for front in self.network.front_nodes() {
            self.hub().channel_with(front).await;
        }
        self.network.wait_ready().await;
        for at in 0..self.admins.len() {
            self.wait_for("both front nodes have inbound liquidity", async || {
                let output = self.network.cluster.muxcli(at, &["--json", "hints"]).await.unwrap();
                let hints: serde_json::Value = serde_json::from_str(&output.out).map_err(|_| output.err)?;
                let nodes = hints["front_nodes"].as_array().unwrap();
                nodes
                    .iter()
                    .all(|node| node["reachable_msat"].as_u64() >= Some(HTLC_MAX_MSAT))
                    .then_some(())
                    .ok_or(output.out)
            })
            .await;
        }
    }

    pub async fn fronts_balance_msat(&self) -> u64 {
        let mut msat = self.balance_msat().await;
        for cln in &self.network.cln_fronts {
            msat += cln.balance_msat().await;
        }
        msat
    }

    pub async fn end(mut self) {
        for cln in &mut self.clns {
            cln.process.kill().await.unwrap();
        }
        self.payouts.network.end().await;
    }
}

fn balanced(to: &Peer) -> rpc::OpenChannel {
    rpc::OpenChannel { push_sat: CAPACITY / 4, ..rpc::OpenChannel::to(&to.pubkey, CAPACITY / 2) }
}

/// Starts the hub, the edge, and a cluster with two front nodes and a budget.
async fn start_cluster(backend: Backend) -> Box<Payouts> {
    let newest_lnd = Backend { round_trip: backend.round_trip, ..backend.of_peers() };
    let (of_alice, flags) = if backend.is_cln() {
        (newest_lnd, [LND_FLAGS, &[RELAY_ALL]].concat())
    } else {
        (backend, LND_FLAGS.to_vec())
    };
    let mut network =
        Network::without_channels(of_alice, (&["hub", "edge"], ROUTER_FLAGS), (&["alice"], &flags)).await;
    let proxy = start_proxy(&network, &network.fronts[0]).await;
    network.proxies.push(proxy);
    add_second_front_node(&mut network, if backend.is_cln() { backend } else { newest_lnd }).await;
    for front in network.front_nodes() {
        network.open_channel(&network.payers[0], front, balanced(front)).await;
    }
    limit_htlcs(&network).await;
    let alice = (network.proxies[0].address, bake_paying(&network, &network.fronts[0]).await);
    let mut payouts = Box::new(Box::pin(Payouts::configure(network, vec![alice], HINT_FEE_MSAT)).await);
    payouts.network.cluster.wait_newest_level(TIMEOUT).await.unwrap();
    payouts
}

/// Starts a proxy with only the permissions that `muxd setup` gives it.
pub async fn start_proxy(network: &Network, lnd: &Lnd) -> ProxyProcess {
    let macaroon = network.bake_to("proxy.macaroon", lnd, &[PROXY.methods, OFFERS.methods].concat()).await;
    proxy::start_with(&network.cluster.options().executable, network.dir.0.path(), lnd, &macaroon).await
}

async fn add_second_front_node(network: &mut Network, backend: Backend) {
    let (dir, executable) = (network.dir.0.path(), &network.cluster.options().executable);
    let (proxy, address, (cert, macaroon));
    if backend.is_cln() {
        let carol = Cln::start(backend, dir, "carol", &network.chain, Some(executable), CLN_FLAGS).await;
        proxy = proxy::start_for_cln(executable, dir, &carol).await;
        (address, (cert, macaroon)) = (carol.address().await, proxy.cln_credentials());
        network.cln_fronts.push(carol);
    } else {
        let flags = [FRONT_NODE, LND_FLAGS, &[RELAY_ALL]].concat();
        let bob = Lnd::start(backend, dir, "bob", &network.chain, &flags).await;
        bob.wait_state(WalletState::ServerActive).await;
        proxy = start_proxy(network, &bob).await;
        (address, cert, macaroon) =
            (bob.address().await, bob.tls_cert.clone(), network.bake(&bob, PERMISSIONS).await);
        network.fronts.push(bob);
    }
    // Funds for the fees of a channel close.
    let fund = rpc::SendMany { sat_by_address: HashMap::from([(address, CAPACITY)]), sat_per_vbyte: 10 };
    network.publish(&network.payers[0], "/lnrpc.Lightning/SendMany", &fund).await;
    network.mine(1).await;
    let (Peer { pubkey, name, .. }, cert, macaroon) = (network.front(1), cert.display(), macaroon.display());
    let access = format!("--endpoint {} --lnd-cert {cert} --lnd-macaroon {macaroon}", proxy.address);
    let fees = format!("--fee-base-msat {HINT_FEE_MSAT} --fee-ppm 1234");
    network.muxcli(&format!("front-node add {pubkey} --alias {name} {access} {fees}")).await;
    network.proxies.push(proxy);
}

/// Applies [`HTLC_MAX_MSAT`] before the channels are announced, so that no payer learns an earlier policy.
async fn limit_htlcs(network: &Network) {
    let hub = &network.payers[0];
    for front in network.front_nodes() {
        let chan_id = hub.channel_with(front).await.chan_id;
        let has_policy = || async {
            let request = rpc::ChanInfoRequest { chan_id, ..Default::default() };
            let edge: rpc::ChannelEdge =
                hub.client.call("/lnrpc.Lightning/GetChanInfo", request).await.ok()?;
            if edge.node1_pub == hub.pubkey { edge.node1_policy } else { edge.node2_policy }
        };
        wait_until(&format!("the hub has a policy towards {}", front.name), has_policy).await;
    }
    let update = rpc::PolicyUpdate {
        global: true,
        base_fee_msat: 1_000,
        time_lock_delta: 80,
        max_htlc_msat: HTLC_MAX_MSAT,
    };
    let rpc::EmptyMessage {} = hub.client.call("/lnrpc.Lightning/UpdateChannelPolicy", update).await.unwrap();
}
