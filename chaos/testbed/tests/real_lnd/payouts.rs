//! A network in which the cluster pays: alice and bob each have a channel to a hub, which has one to a shop.

use super::{CAPACITY, Lnd, LndAndBtcdPaths, Network, PERMISSIONS, proxy, rpc};
use mux_proto::lndapi::lnrpc::payment::PaymentStatus;
use mux_proto::lndapi::lnrpc::{self, ListPaymentsRequest, ListPaymentsResponse, Payment};
use mux_proto::lndapi::routerrpc::{SendPaymentRequest, TrackPaymentRequest};
use mux_proto::mux::v1::{Budget, BudgetLimits, SetBudgetRequest};
use muxd::config::Config;
use muxd::keys::{ClusterKeys, ClusterSeed};
use muxd::macaroon::{Bakery, Macaroon};
use std::path::{Path, PathBuf};
use tonic::Status;

/// Environment variable: more flags for the front nodes, for example those that select LND's SQL database.
const FLAGS: &str = "MUX_REAL_LND_FRONT_FLAGS";

pub const SEND: &str = "/routerrpc.Router/SendPaymentV2";
pub const TRACK: &str = "/routerrpc.Router/TrackPaymentV2";
const LIST: &str = "/lnrpc.Lightning/ListPayments";
const TRACKING: [&str; 3] = [TRACK, LIST, "/routerrpc.Router/EstimateRouteFee"];

const ROOT_KEY: u64 = 4_711;

/// A cluster with a budget and two paying nodes. Alice has the higher balance.
pub struct Payouts {
    pub network: Network,
    /// A client with a spending macaroon for each replica.
    pub clients: Vec<rpc::Client>,
}

impl Payouts {
    /// With `cap_sat`, alice's proxy holds her paying macaroon and has these limits per payment and per day.
    pub async fn start(cap_sat: Option<(u64, u64)>) -> Self {
        let flags = std::env::var(FLAGS).unwrap_or_default();
        let flags: Vec<_> = flags.split_whitespace().collect();
        let programs = LndAndBtcdPaths::find().unwrap();
        let mut network =
            Network::without_channels(&programs, (&["hub", "shop"], &[]), (&["alice", "bob"], &flags)).await;
        let (hub, shop) = (&network.payers[0], &network.payers[1]);
        for (to, push_sat) in
            [(&network.fronts[0], CAPACITY / 2), (&network.fronts[1], CAPACITY / 2 - 100_000), (shop, 0)]
        {
            network
                .open_channel(
                    hub,
                    to,
                    rpc::OpenChannel { push_sat, ..rpc::OpenChannel::to(&to.pubkey, CAPACITY) },
                )
                .await;
        }
        network.mine(6).await;
        let mut blocks = String::new();
        for (at, front) in network.fronts.iter().enumerate() {
            front.wait_in_graph(front, hub).await;
            let mut paying =
                network.bake_to("paying.macaroon", front, &[&TRACKING[..], &[SEND]].concat()).await;
            let mut address = front.grpc;
            if let Some((payment, day)) = cap_sat.filter(|_| at == 0) {
                let tracking = network.bake_to("tracking.macaroon", front, &TRACKING).await;
                let mut proxy =
                    proxy::start(&network.cluster.options().executable, network.dir.0.path(), front).await;
                let section = format!(
                    "[sending]\nmacaroon = {paying:?}\ncaller_macaroon = {tracking:?}\npayment_max_sat = {payment}\nday_max_sat = {day}\n"
                );
                append(&proxy.config, &section);
                proxy.restart().await.unwrap();
                proxy::wait_attached(&proxy).await;
                (paying, address) = (tracking, proxy.address);
                network.proxies.push(proxy);
            }
            let (Lnd { name, pubkey, tls_cert, .. }, link) = (front, network.bake(front, PERMISSIONS).await);
            blocks += &format!(
                "\n[[paying_nodes]]\nalias = {name:?}\nmacaroon = \"{name}-paying.macaroon\"\n\
                 [[front_nodes]]\npubkey = {pubkey:?}\nalias = {name:?}\nmacaroon = {link:?}\n\
                 [[front_nodes.endpoints]]\naddress = \"{address}\"\ntls_cert = {tls_cert:?}\n"
            );
            for replica in &network.cluster.replicas {
                std::fs::copy(&paying, replica.dir.join(format!("{name}-paying.macaroon"))).unwrap();
            }
        }
        for at in 0..network.cluster.replicas.len() {
            append(&network.cluster.replicas[at].dir.join("muxd.toml"), &blocks);
            network.cluster.replicas[at].process.kill().await.unwrap();
            network.cluster.restart_replica(at).unwrap();
        }
        network.wait_ready().await;
        let clients = grant_budget(&network).await;
        Self { network, clients }
    }

    /// Returns the file from which a replica reads alice's paying macaroon.
    pub fn paying_macaroon(&self, replica: usize) -> PathBuf {
        self.network.cluster.replicas[replica].dir.join("alice-paying.macaroon")
    }

    /// Creates an invoice at the shop, and returns a request to pay it.
    pub async fn order(&self, amount_sat: i64) -> Order {
        let payment_request =
            self.network.payers[1].invoice_by(&self.network.payers[0], amount_sat).await.payment_request;
        let invoice: lightning_invoice::Bolt11Invoice = payment_request.parse().unwrap();
        let request = SendPaymentRequest {
            payment_request,
            fee_limit_sat: 10,
            no_inflight_updates: true,
            ..Default::default()
        };
        Order { hash: invoice.payment_hash().to_string(), request }
    }

    /// Returns the sum of the front nodes' channel balances.
    pub async fn balance_msat(&self) -> u64 {
        let mut sum = 0;
        for front in &self.network.fronts {
            let balance =
                front.client.call("/lnrpc.Lightning/ChannelBalance", lnrpc::ChannelBalanceRequest {}).await;
            let lnrpc::ChannelBalanceResponse { local_balance, .. } = balance.unwrap();
            sum += local_balance.unwrap().msat;
        }
        sum
    }
}

fn append(file: &Path, text: &str) {
    std::fs::write(file, std::fs::read_to_string(file).unwrap() + text).unwrap();
}

async fn grant_budget(network: &Network) -> Vec<rpc::Client> {
    let cluster = &network.cluster;
    let config = Config::parse(&cluster.replicas[0].dir.join("muxd.toml"), &[]).unwrap();
    let bakery = Bakery::new(&ClusterKeys::derive(&ClusterSeed::load(&config.cluster.seed_file).unwrap()));
    let client = |at: usize, macaroon: Macaroon| {
        let mut client = rpc::Client::new(cluster.replicas[at].grpc, &cluster.tls_cert);
        client.macaroon = Some(hex::encode(macaroon.to_bytes()).parse().unwrap());
        client
    };
    let limits =
        BudgetLimits { payment_max_msat: 1 << 32, day_max_msat: 1 << 40, fee_base_msat: 100_000, fee_ppm: 0 };
    let request = SetBudgetRequest { root_key_id: ROOT_KEY, name: "payouts".into(), limits: Some(limits) };
    let admin = client(0, bakery.bake_budget_admin(1, &[0; 16]));
    let granted =
        || async { admin.call::<_, Budget>("/mux.v1.SendingService/SetBudget", request.clone()).await.ok() };
    mux_testbed::cluster::until("the budget is granted", super::TIMEOUT, granted).await.unwrap();
    (0..cluster.replicas.len()).map(|at| client(at, bakery.bake_spending(ROOT_KEY, &[0; 16]))).collect()
}

/// An invoice of the shop.
#[derive(Clone, Debug)]
pub struct Order {
    pub hash: String,
    pub request: SendPaymentRequest,
}

impl Order {
    /// Pays through a replica or an LND, and returns the final state.
    pub async fn send(&self, client: &rpc::Client) -> Result<Payment, Status> {
        client.last_update(SEND, self.request.clone()).await
    }

    /// Returns the final state at a replica or an LND.
    pub async fn track(&self, client: &rpc::Client) -> Result<Payment, Status> {
        let payment_hash = hex::decode(&self.hash).unwrap().into();
        client.last_update(TRACK, TrackPaymentRequest { payment_hash, no_inflight_updates: true }).await
    }
}

pub fn succeeded(payment: &Payment) -> bool {
    payment.status() == PaymentStatus::Succeeded
}

/// Lists all payments of a replica or an LND.
pub async fn payments(client: &rpc::Client) -> Vec<Payment> {
    let request =
        ListPaymentsRequest { include_incomplete: true, max_payments: 10_000, ..Default::default() };
    client.call::<_, ListPaymentsResponse>(LIST, request).await.unwrap().payments
}
