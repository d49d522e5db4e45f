//! A network in which honest payers and an attacker share the front node's incoming channel:
//!
//! ```text
//! payer ───┐                 ┌─→ the cluster
//!          ├─→ hub ─→ alice ─┼─→ carol
//! mallory ─┘                 └─→ mallory
//! ```
//!
//! Each arrow starts at the node that opened the channel. Alice is the front node, and has a proxy.

use super::{Backend, CAPACITY, Lnd, Network, Payment, Peer, SendPayment, TIMEOUT, proxy, rpc, wait_until};
use lightning_invoice::Bolt11Invoice;
use mux_proto::invoicesrpc::{AddHoldInvoiceRequest, AddHoldInvoiceResp, CancelInvoiceMsg, SettleInvoiceMsg};
use mux_proto::lnrpc::{self as api, invoice::InvoiceState};
use mux_proto::mux::v1::{AddInvoiceRequest, AddInvoiceResponse};
use mux_raft::types::{PaymentHash, Preimage};
use mux_testbed::cluster::until;
use serde_json::Value;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// LND flags that spread channel announcements at once.
pub const FAST_GOSSIP: &[&str] = &["--trickledelay=50", "--gossip.sub-batch-delay=5ms"];

/// The amount of an honest payment.
pub const PAYMENT_MSAT: u64 = 6_000_000;

/// The amount of a held forward. It is below the dust limit, so it needs no signature of its own.
pub const FORWARD_MSAT: u64 = 10_000;

/// The fee and the CLTV delta that each forwarding node gets on a fixed route. Both satisfy LND's default policy.
pub const HOP_FEE_MSAT: u64 = 2_000;
const HOP_DELTA: u32 = 80;

const FINAL_DELTA: u32 = 200;

/// The MPP timeout. No unpaid part times out during a test, which favours the attacker.
const MPP_TIMEOUT_MS: u64 = 600_000;

/// The time after which an honest payment counts as failed.
const PAYMENT_DEADLINE: Duration = Duration::from_secs(30);

/// The hops of a route: each node's public key, and the channel that leads to it.
pub type Path = Vec<(String, u64)>;

pub struct HubNetwork {
    pub network: Network,
    /// The block height. The tests mine no blocks while they send HTLCs.
    height: u32,
    /// The path from mallory over the hub to alice.
    to_alice: Path,
}

impl HubNetwork {
    /// Starts the network. Each of alice's peers can have `slots` HTLCs pending.
    pub async fn start(backend: Backend, slots: usize) -> Self {
        let limit = format!(
            "--{}-htlcs={slots}",
            if backend.is_cln() { "max-concurrent" } else { "default-remote-max" }
        );
        let front_flags = [if backend.is_cln() { &[] } else { FAST_GOSSIP }, &[&*limit]].concat();
        let names = ["payer", "mallory", "hub", "carol"];
        let mut network =
            Network::without_channels(backend, (&names, FAST_GOSSIP), (&["alice"], &front_flags)).await;
        let ([payer, mallory, hub, carol], alice) =
            ([0, 1, 2, 3].map(|at| &network.payers[at]), network.front(0));
        for from in [payer, mallory] {
            network.open_channel(from, hub, rpc::OpenChannel::to(&hub.pubkey, CAPACITY)).await;
        }
        network.open_channel(hub, alice, rpc::OpenChannel::to(&alice.pubkey, CAPACITY)).await;
        for to in [carol, mallory] {
            network.open_from_front(to, CAPACITY / 4).await;
        }
        network.mine(backend.confirmations()).await;
        payer.wait_in_graph(payer, hub).await;
        for (observer, peer) in [(payer, hub), (carol, carol), (mallory, mallory)] {
            observer.wait_in_graph(peer, alice).await;
        }
        let to_alice = network.path(&[mallory, hub, alice]).await;
        network.add_front_nodes(true).await;
        network.clients()[0].set_mpp_timeout(MPP_TIMEOUT_MS).await.unwrap();
        let height = network.chain.height().await.unwrap().try_into().unwrap();
        let mut started = Self { network, height, to_alice };
        // Make the additional interceptor optional, so that forwards skip it while it is disconnected.
        let optional = "[[interceptors]]\nanswer_within_ms = 60000\n";
        started.reconfigure_proxy(|config| config.replace("[[interceptors]]\n", optional)).await;
        started
    }

    pub fn payer(&self) -> &Lnd {
        &self.network.payers[0]
    }

    pub fn mallory(&self) -> &Lnd {
        &self.network.payers[1]
    }

    pub fn hub(&self) -> &Lnd {
        &self.network.payers[2]
    }

    pub fn carol(&self) -> &Lnd {
        &self.network.payers[3]
    }

    pub fn alice(&self) -> &Peer {
        self.network.front(0)
    }

    /// Edits the proxy's configuration, kills the proxy, and waits until the cluster is connected to the new one.
    pub async fn reconfigure_proxy(&mut self, edit: impl FnOnce(String) -> String) {
        let proxy = &mut self.network.proxies[0];
        std::fs::write(&proxy.config, edit(std::fs::read_to_string(&proxy.config).unwrap())).unwrap();
        proxy.restart().await.unwrap();
        proxy::wait_attached(proxy).await;
        self.wait_status(|status| status["error"].is_null()).await;
        self.network.wait_ready().await;
    }

    /// Waits until the status of alice's firewall fits, and returns it.
    pub async fn wait_status(&self, fits: impl Fn(&Value) -> bool) -> Value {
        let output = self.network.wait_output("firewall status", |all| fits(&all["front_nodes"][0])).await;
        output["front_nodes"][0].clone()
    }

    pub async fn status(&self) -> Value {
        self.wait_status(|status| status["error"].is_null()).await
    }

    /// Runs a `muxcli firewall` command that changes the rules, and waits until the proxy has them.
    pub async fn change_rules(&self, arguments: &str) {
        let before = self.status().await["revision"].as_u64();
        self.network.muxcli(&format!("firewall {arguments}")).await;
        self.wait_status(|status| status["revision"].as_u64() > before).await;
    }

    /// Returns the number of the hub's HTLCs that are pending at alice.
    pub async fn used_slots(&self) -> usize {
        self.hub().channel_with(self.alice()).await.pending_htlcs.iter().filter(|htlc| !htlc.incoming).count()
    }

    pub async fn wait_used_slots(&self, slots: usize) {
        let reached = || async { (self.used_slots().await == slots).then_some(()) };
        if let Err(error) = until(&format!("{slots} slots are in use"), TIMEOUT, reached).await {
            panic!("{error}: {} are", self.used_slots().await);
        }
    }

    pub async fn invoice(&self) -> AddInvoiceResponse {
        let request = AddInvoiceRequest { amount_msat: PAYMENT_MSAT, ..AddInvoiceRequest::default() };
        let added = || async { self.network.clients()[0].add_invoice(request.clone()).await.ok() };
        wait_until("the cluster has created an invoice", added).await
    }

    pub async fn cancel(&self, invoice: &AddInvoiceResponse) {
        let hash = PaymentHash::try_from(invoice.hash.as_ref()).unwrap();
        self.network.clients()[0].cancel(hash, &invoice.payment_request).await.unwrap();
    }

    /// Pays like a new payer, which remembers no earlier failure. Returns `None` if the payment fails or takes too long.
    pub async fn pay(&self, request: SendPayment) -> Option<Payment> {
        let payer = &self.payer().client;
        let reset = payer.call("/routerrpc.Router/ResetMissionControl", rpc::EmptyMessage {}).await;
        let rpc::EmptyMessage {} = reset.unwrap();
        let payment = tokio::time::timeout(PAYMENT_DEADLINE, payer.pay(request)).await.ok()?;
        Some(payment.unwrap()).filter(Payment::succeeded)
    }

    /// Pays one of the cluster's invoices in equal parts, and returns whether that succeeded.
    pub async fn pay_cluster(&self, invoice: &AddInvoiceResponse, parts: u64) -> bool {
        let request = SendPayment { max_shard_size_msat: PAYMENT_MSAT / parts, ..SendPayment::to(invoice) };
        let Some(payment) = self.pay(request).await else {
            // Release the parts that have arrived.
            self.cancel(invoice).await;
            return false;
        };
        assert_eq!(payment.attempts.iter().filter(|attempt| attempt.failure.is_none()).count() as u64, parts);
        true
    }

    /// Pays carol through alice, and returns whether that succeeded.
    pub async fn pay_carol(&self) -> bool {
        let value_sat = (PAYMENT_MSAT / 1_000).try_into().unwrap();
        self.pay(self.carol().invoice_by(self.alice(), value_sat).await).await.is_some()
    }

    /// Sends a part of 1 sat from mallory over the hub to one of the cluster's invoices.
    pub fn send_junk_part(&self, invoice: &AddInvoiceResponse, total_amt_msat: u64) -> SentHtlc {
        self.send_part(invoice, (1_000, total_amt_msat), |_| {})
    }

    /// Sends a part from mallory over the hub to one of the cluster's invoices, after `change` has edited its route.
    pub fn send_part(
        &self,
        invoice: &AddInvoiceResponse,
        (amount_msat, total_amt_msat): (u64, u64),
        change: impl FnOnce(&mut rpc::Route),
    ) -> SentHtlc {
        let decoded: Bolt11Invoice = invoice.payment_request.parse().unwrap();
        let last = (decoded.get_payee_pub_key().to_string(), decoded.route_hints()[0].0[0].short_channel_id);
        let mut route = self.route(&[&self.to_alice[..], &[last]].concat(), amount_msat);
        let last = route.hops.last_mut().unwrap();
        let total_amt_msat = total_amt_msat.cast_signed();
        last.mpp_record =
            Some(rpc::MppRecord { total_amt_msat, payment_addr: invoice.payment_secret.clone() });
        last.metadata = decoded.payment_metadata().cloned().unwrap_or_default().into();
        change(&mut route);
        SentHtlc::send(self.mallory(), invoice.hash.to_vec(), route)
    }

    /// Sends an HTLC from mallory to a new hold invoice of `receiver`, which is the last node of `path`.
    pub async fn send_forward(&self, path: &Path, receiver: &Lnd) -> HeldForward {
        let (preimage, receiver) = (Preimage(rand::random()), receiver.client.clone());
        let hash = preimage.payment_hash().0.to_vec();
        let value_msat = FORWARD_MSAT.try_into().unwrap();
        let request = AddHoldInvoiceRequest { hash: hash.clone().into(), value_msat, ..Default::default() };
        let added: AddHoldInvoiceResp =
            receiver.call("/invoicesrpc.Invoices/AddHoldInvoice", request).await.unwrap();
        let mut route = self.route(path, FORWARD_MSAT);
        route.hops.last_mut().unwrap().mpp_record = Some(rpc::MppRecord {
            total_amt_msat: FORWARD_MSAT.cast_signed(),
            payment_addr: added.payment_addr,
        });
        HeldForward { htlc: SentHtlc::send(self.mallory(), hash, route), preimage, receiver }
    }

    fn route(&self, path: &[(String, u64)], amount_msat: u64) -> rpc::Route {
        let amount = |fees: usize| (amount_msat + HOP_FEE_MSAT * fees as u64).cast_signed();
        let expiry = |deltas: usize| self.height + FINAL_DELTA + HOP_DELTA * u32::try_from(deltas).unwrap();
        let hop = |(at, (pub_key, chan_id)): (usize, &(String, u64))| {
            let later_forwards = path.len().saturating_sub(at + 2);
            rpc::Hop {
                chan_id: *chan_id,
                expiry: expiry(later_forwards),
                amt_to_forward_msat: amount(later_forwards),
                pub_key: pub_key.clone(),
                ..rpc::Hop::default()
            }
        };
        rpc::Route {
            total_time_lock: expiry(path.len() - 1),
            total_amt_msat: amount(path.len() - 1),
            hops: path.iter().enumerate().map(hop).collect(),
            ..Default::default()
        }
    }
}

impl Network {
    /// Returns the path through these nodes, of which the first one is the sender.
    pub async fn path(&self, nodes: &[&Peer]) -> Path {
        let mut path = Path::new();
        for pair in nodes.windows(2) {
            let end =
                |at: usize| Some((self.payers.iter().find(|lnd| lnd.name == pair[at].name)?, pair[1 - at]));
            let (lnd, other) = end(0).or_else(|| end(1)).unwrap();
            path.push((pair[1].pubkey.clone(), lnd.channel_with(other).await.chan_id));
        }
        path
    }
}

/// How an HTLC ended for its sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HtlcOutcome {
    Settled,
    /// `code` is LND's `FailureCode`. The failing node is `hops_left` hops before the receiver.
    Failed {
        code: i32,
        hops_left: usize,
    },
}

/// An HTLC on a fixed route.
pub struct SentHtlc(Arc<OnceLock<Result<HtlcOutcome, tonic::Status>>>);

impl SentHtlc {
    fn send(sender: &Lnd, payment_hash: Vec<u8>, route: rpc::Route) -> Self {
        let (client, hops, outcome) = (sender.client.clone(), route.hops.len(), Arc::new(OnceLock::new()));
        let sent = Self(Arc::clone(&outcome));
        let request = rpc::SendToRoute {
            payment_hash: payment_hash.into(),
            route: Some(route),
            skip_temp_err: true,
            ..Default::default()
        };
        tokio::spawn(async move {
            let failed = |failure: rpc::Failure| HtlcOutcome::Failed {
                code: failure.code,
                hops_left: hops - failure.failure_source_index as usize,
            };
            let attempt = client.send_to_route(request).await;
            outcome.get_or_init(|| Ok(attempt?.failure.map_or(HtlcOutcome::Settled, failed)));
        });
        sent
    }

    /// Returns `None` while the HTLC is in flight.
    pub fn outcome(&self) -> Option<HtlcOutcome> {
        self.0.get().map(|outcome| *outcome.as_ref().unwrap())
    }

    pub async fn wait(&self) -> HtlcOutcome {
        wait_until("the HTLC is resolved", || async { self.outcome() }).await
    }
}

/// An HTLC that its receiver holds until the test settles or cancels it.
pub struct HeldForward {
    pub htlc: SentHtlc,
    preimage: Preimage,
    receiver: rpc::Client,
}

impl HeldForward {
    pub async fn has_arrived(&self) -> bool {
        let r_hash = self.preimage.payment_hash().0.to_vec().into();
        let request = api::PaymentHash { r_hash, ..Default::default() };
        let invoice: api::Invoice =
            self.receiver.call("/lnrpc.Lightning/LookupInvoice", request).await.unwrap();
        invoice.state() == InvoiceState::Accepted
    }

    pub async fn settle(&self) {
        let request = SettleInvoiceMsg { preimage: self.preimage.0.to_vec().into() };
        let rpc::EmptyMessage {} =
            self.receiver.call("/invoicesrpc.Invoices/SettleInvoice", request).await.unwrap();
    }

    pub async fn cancel(&self) {
        let request = CancelInvoiceMsg { payment_hash: self.preimage.payment_hash().0.to_vec().into() };
        let rpc::EmptyMessage {} =
            self.receiver.call("/invoicesrpc.Invoices/CancelInvoice", request).await.unwrap();
    }
}
