//! A network in which the cluster pays: alice and bob each have a channel to a hub, which has one to a shop.

use super::{Backend, CAPACITY, Lnd, Network, PERMISSIONS, Peer, proxy, rpc};
use mux_proto::lnrpc::payment::PaymentStatus;
use mux_proto::lnrpc::{self, ListPaymentsRequest, ListPaymentsResponse, Payment};
use mux_proto::mux::v1::{Budget, BudgetLimits, SetBudgetRequest};
use mux_proto::routerrpc::{SendPaymentRequest, TrackPaymentRequest};
use mux_testbed::cluster::{CommandOutput, until};
use muxd_common::input::payment_request::parse_foreign_invoice;
use muxd_lightning::keys::{ClusterKeys, ClusterSeed};
use muxd_replica::macaroon::{Bakery, Macaroon};
use muxd_setup::config::Config;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use tonic::Status;

pub const SEND: &str = "/routerrpc.Router/SendPaymentV2";
pub const TRACK: &str = "/routerrpc.Router/TrackPaymentV2";
const LIST: &str = "/lnrpc.Lightning/ListPayments";
const TRACKING: [&str; 3] = [TRACK, LIST, "/routerrpc.Router/EstimateRouteFee"];

const FAST_GOSSIP: &str = "--trickledelay=50";

const ROOT_KEY: u64 = 4_711;

/// A cluster with a budget and two paying nodes. Alice has the higher balance.
pub struct Payouts {
    pub network: Network,
    /// A client with a spending macaroon for each replica.
    pub clients: Vec<rpc::Client>,
}

/// How the paying nodes are set up.
#[derive(Clone, Copy, Default)]
pub(super) struct PayingSetup {
    /// Alice's proxy holds her paying macaroon, and has these limits per payment and per day.
    pub(super) cap_sat: Option<(u64, u64)>,
    /// Whether bob has a proxy, and a chain backend other than alice's.
    pub(super) is_bob_proxied: bool,
    /// The base fee in the route hints of both nodes.
    pub(super) hint_fee_msat: u32,
}

async fn open_channels(network: &Network) {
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
}

impl Payouts {
    /// With `cap_sat`, alice's proxy holds her paying macaroon and has these limits per payment and per day.
    pub async fn start(backend: Backend, cap_sat: Option<(u64, u64)>) -> Self {
        Box::pin(Self::start_with(backend, PayingSetup { cap_sat, ..PayingSetup::default() })).await
    }

    pub(super) async fn start_with(
        backend: Backend,
        PayingSetup { cap_sat, is_bob_proxied, hint_fee_msat }: PayingSetup,
    ) -> Self {
        let mut network = Network::without_channels(
            backend,
            (&["hub", "shop"], &[FAST_GOSSIP]),
            (&["alice", "bob"], &[FAST_GOSSIP]),
        )
        .await;
        if is_bob_proxied {
            network.fronts[1].restart_with(network.chain.for_lnd()).await;
        }
        open_channels(&network).await;
        let mut accesses = Vec::new();
        for (at, front) in network.fronts.iter().enumerate() {
            front.wait_in_graph(front, &network.payers[0]).await;
            let mut paying = bake_paying(&network, front).await;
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
            } else if is_bob_proxied && at == 1 {
                let proxy =
                    proxy::start(&network.cluster.options().executable, network.dir.0.path(), front).await;
                address = proxy.address;
                network.proxies.push(proxy);
            }
            accesses.push((address, paying));
        }
        Box::pin(Self::configure(network, accesses, hint_fee_msat)).await
    }

    /// Opens a channel between the only payer and the only front node, which pays through its proxy. Each side has half.
    pub(super) async fn with_one_channel(mut network: Network) -> Self {
        let (payer, front) = (&network.payers[0], &network.fronts[0]);
        let open =
            rpc::OpenChannel { push_sat: CAPACITY / 2, ..rpc::OpenChannel::to(&front.pubkey, CAPACITY) };
        network.open_channel(payer, front, open).await;
        network.mine(6).await;
        network.wait_channels().await;
        front.wait_in_graph(front, payer).await;
        let proxy = proxy::start(&network.cluster.options().executable, network.dir.0.path(), front).await;
        let access = (proxy.address, bake_paying(&network, front).await);
        network.proxies.push(proxy);
        let mut setup = Box::pin(Self::configure(network, vec![access], 0)).await;
        setup.network.cluster.wait_newest_level(super::TIMEOUT).await.unwrap();
        setup
    }

    /// Creates an invoice at the first payer, and returns a request to pay it.
    pub(super) async fn order_at_peer(&self) -> Order {
        let request = rpc::Invoice { value: 3_000, ..Default::default() };
        let added = self.network.payers[0].client.call("/lnrpc.Lightning/AddInvoice", request).await;
        let rpc::CreatedInvoice { payment_request, .. } = added.unwrap();
        Order::of(payment_request)
    }

    /// Asserts that the ledger's total is what the channel of [`Self::with_one_channel`] has gained.
    pub(super) async fn assert_ledger_equals_channel(&self) {
        let totals = || async {
            let statement = self.network.muxcli("ledger statement").await;
            let rows = statement["front_nodes"].as_array().unwrap();
            let ledger_msat: i64 = rows.iter().map(|row| row["closing_msat"].as_i64().unwrap()).sum();
            (ledger_msat, i64::try_from(self.balance_msat().await).unwrap() - CAPACITY / 2 * 1_000)
        };
        let is_equal = || async { Some(totals().await).filter(|(ledger, channel)| ledger == channel) };
        assert!(until("the totals match", super::TIMEOUT, is_equal).await.is_ok(), "{:?}", totals().await);
    }

    /// Makes the first LND front nodes paying nodes, given the address and the paying macaroon of each.
    pub(super) async fn configure(
        mut network: Network,
        accesses: Vec<(SocketAddr, PathBuf)>,
        hint_fee_msat: u32,
    ) -> Self {
        let mut blocks = String::new();
        for (front, (address, paying)) in network.fronts.iter().zip(accesses) {
            let (Peer { name, pubkey, .. }, tls_cert) = (&front.peer, &front.tls_cert);
            let link = network.bake(front, &[PERMISSIONS, &["/lnrpc.Lightning/EstimateFee"]].concat()).await;
            blocks += &format!(
                "\n[[paying_nodes]]\nalias = {name:?}\nmacaroon = \"{name}-paying.macaroon\"\n\
                 [[front_nodes]]\npubkey = {pubkey:?}\nalias = {name:?}\nmacaroon = {link:?}\nfee_base_msat = {hint_fee_msat}\n\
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
        Order::of(payment_request)
    }

    /// Runs `muxcli --json` with the macaroon that pays, or else with the budget admin macaroon.
    pub async fn muxcli(&self, pays: bool, arguments: &[&str]) -> CommandOutput {
        let cluster = &self.network.cluster;
        let file = if pays {
            cluster.dir().join("spending.macaroon")
        } else {
            cluster.budget_admin_macaroon().unwrap()
        };
        cluster
            .muxcli(0, &[&["--json", "--macaroon", file.to_str().unwrap()], arguments].concat())
            .await
            .unwrap()
    }

    /// Checks that the front nodes, the replicas, the shop and the channel balances all show exactly these payments.
    pub async fn assert_books(&self, reported: &PaidAmounts, stuck: &BTreeSet<String>, before_msat: u64) {
        let mut at_nodes = Vec::new();
        for front in &self.network.fronts {
            let records = payments(&front.client).await;
            assert!(records.iter().any(succeeded), "{} paid nothing", front.name);
            let is_idle = || async {
                front.channels().await.iter().all(|one| one.pending_htlcs.is_empty()).then_some(())
            };
            until("no HTLC is pending", super::TIMEOUT, is_idle).await.unwrap();
            at_nodes.extend(records);
        }
        assert_eq!(in_flight(&at_nodes), *stuck);
        assert_eq!(paid(at_nodes), *reported, "the front nodes paid what the applications were told");
        for client in &self.clients {
            let records = payments(client).await;
            assert_eq!((&in_flight(&records), &paid(records)), (stuck, reported));
        }
        let (amounts, fees): (i64, i64) =
            (reported.values().map(|one| one.0).sum(), reported.values().map(|one| one.1).sum());
        let request = lnrpc::ListInvoiceRequest { num_max_invoices: 10_000, ..Default::default() };
        let invoices = self.network.payers[1].client.call("/lnrpc.Lightning/ListInvoices", request).await;
        let lnrpc::ListInvoiceResponse { invoices, .. } = invoices.unwrap();
        assert_eq!(invoices.iter().map(|invoice| invoice.amt_paid_msat).sum::<i64>(), amounts);
        let left_msat = before_msat - (amounts + fees).unsigned_abs();
        let matches = || async { (self.balance_msat().await == left_msat).then_some(()) };
        until("the channel balances match", super::TIMEOUT, matches).await.unwrap();
        println!(
            "{} paid, {} stuck in LND; {amounts} msat and {fees} msat of fees",
            reported.len(),
            stuck.len()
        );
        assert!(fees > 0);
    }

    /// Waits for the previous payment's commitment updates, which would delay a measured one on this machine.
    pub async fn wait_idle(&self) {
        let is_idle = || async {
            let channels = self.network.payers[0].channels().await;
            channels.iter().all(|one| one.pending_htlcs.is_empty()).then_some(())
        };
        super::wait_until("the previous payment has left the channels", is_idle).await;
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }

    /// Returns the sum of the front nodes' channel balances.
    pub async fn balance_msat(&self) -> u64 {
        let mut sum = 0;
        for front in &self.network.fronts {
            sum += front.balance_msat().await;
        }
        sum
    }
}

pub(super) async fn bake_paying(network: &Network, front: &Lnd) -> PathBuf {
    network.bake_to("paying.macaroon", front, &[&TRACKING[..], &[SEND]].concat()).await
}

pub(super) fn append(file: &Path, text: &str) {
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
    let limits = BudgetLimits {
        payment_max_msat: 1 << 34,
        day_max_msat: 1 << 40,
        fee_base_msat: 50_000_000,
        fee_ppm: 0,
    };
    let request = SetBudgetRequest { root_key_id: ROOT_KEY, name: "payouts".into(), limits: Some(limits) };
    let admin = client(0, bakery.bake_budget_admin(1, &[0; 16]));
    let granted =
        || async { admin.call::<_, Budget>("/mux.v1.SendingService/SetBudget", request.clone()).await.ok() };
    until("the budget is granted", super::TIMEOUT, granted).await.unwrap();
    std::fs::write(
        cluster.dir().join("spending.macaroon"),
        bakery.bake_spending(ROOT_KEY, &[0; 16]).to_bytes(),
    )
    .unwrap();
    (0..cluster.replicas.len()).map(|at| client(at, bakery.bake_spending(ROOT_KEY, &[0; 16]))).collect()
}

/// An invoice of the shop.
#[derive(Clone, Debug)]
pub struct Order {
    pub hash: String,
    pub request: SendPaymentRequest,
}

impl Order {
    pub fn of(payment_request: String) -> Self {
        let hash = parse_foreign_invoice(&payment_request).unwrap().hash.to_string();
        let request = SendPaymentRequest {
            payment_request,
            fee_limit_sat: 10,
            no_inflight_updates: true,
            ..Default::default()
        };
        Self { hash, request }
    }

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

/// The amount and the fee of each payment hash.
pub type PaidAmounts = BTreeMap<String, (i64, i64)>;

/// Returns the amount and fee of each payment that succeeded, and asserts that no hash appears twice.
pub fn paid(payments: impl IntoIterator<Item = Payment>) -> PaidAmounts {
    let mut paid = BTreeMap::new();
    for payment in payments.into_iter().filter(succeeded) {
        let earlier = paid.insert(payment.payment_hash.clone(), (payment.value_msat, payment.fee_msat));
        assert_eq!(earlier, None, "paid twice: {payment:?}");
    }
    paid
}

fn in_flight(records: &[Payment]) -> BTreeSet<String> {
    let open = records.iter().filter(|record| record.status() == PaymentStatus::InFlight);
    open.map(|record| record.payment_hash.clone()).collect()
}
