//! Tests that one incoming HTLC causes at most one outgoing HTLC. The route is payer → alice (the front node) → carol's
//! hold invoice.

use super::{Backend, Firewall, Lnd, Network, Payment, SendPayment, rpc, wait_until};
use mux_proto::invoicesrpc::{AddHoldInvoiceRequest, AddHoldInvoiceResp, SettleInvoiceMsg};
use mux_proto::lnrpc::Htlc;
use mux_proto::lnrpc::{HopHint, RouteHint};
use mux_proto::mux::v1::AddInvoiceRequest;
use mux_raft::types::Preimage;
use prost::Message;
use tokio::task::JoinHandle;

/// Texts to search for in LND's log, because no RPC shows these steps: a link passes a new HTLC to the switch, a link
/// replays an HTLC, and the switch receives a resumed HTLC.
const DELIVERED: &str = "packets to switch: reforward=false";
const REPLAYED: &str = "packets to switch: reforward=true";
const RESUMED: &str = "Committing fresh circuits";

/// `lnrpc.Failure.FailureCode`
const FEE_INSUFFICIENT: i32 = 12;

#[derive(Clone, PartialEq, Message)]
struct DebugLevel {
    #[prost(string, tag = "2")]
    level_spec: String,
}

/// A channel policy update. It omits the outbound fees, which sets them to zero.
#[derive(Clone, PartialEq, Message)]
struct PolicyUpdate {
    #[prost(bool, tag = "1")]
    global: bool,
    #[prost(uint32, tag = "5")]
    time_lock_delta: u32,
    #[prost(uint64, tag = "7")]
    min_htlc_msat: u64,
    #[prost(bool, tag = "8")]
    min_htlc_msat_specified: bool,
    #[prost(message, optional, tag = "10")]
    inbound_fee: Option<InboundFee>,
}

#[derive(Clone, PartialEq, Message)]
struct InboundFee {
    #[prost(int32, tag = "1")]
    base_fee_msat: i32,
    #[prost(int32, tag = "2")]
    fee_rate_ppm: i32,
}

/// Repeats a call until LND accepts it.
async fn call<T: Message + Default + Clone + 'static>(lnd: &Lnd, method: &'static str, request: T) {
    let accepted = || async { lnd.client.call::<T, rpc::EmptyMessage>(method, request.clone()).await.ok() };
    wait_until(method, accepted).await;
}

/// Gives all of a node's channels this inbound fee, and no outbound fee.
pub(super) async fn give_discount(lnd: &Lnd, base_fee_msat: i32, fee_rate_ppm: i32) {
    let policy = PolicyUpdate {
        global: true,
        time_lock_delta: 80,
        min_htlc_msat: 1,
        min_htlc_msat_specified: true,
        inbound_fee: Some(InboundFee { base_fee_msat, fee_rate_ppm }),
    };
    call(lnd, "/lnrpc.Lightning/UpdateChannelPolicy", policy).await;
}

struct ForwardingTest {
    network: Network,
    firewall: Option<Firewall>,
    /// How many outgoing HTLCs alice should have sent.
    forwarded: u64,
}

impl ForwardingTest {
    /// Starts the network, and gives alice the most permissive fee policy, so that LND's fee check rejects as few
    /// forwards as possible.
    async fn start(backend: Backend, is_proxied: bool) -> Self {
        let network = Network::start(backend, &["payer", "carol"], &["alice"], is_proxied).await;
        let liquidity = AddInvoiceRequest { amount_msat: 300_000_000, ..AddInvoiceRequest::default() };
        let invoice = network.clients()[0].add_invoice(liquidity).await.unwrap();
        assert!(network.payers[1].client.pay(SendPayment::to(&invoice)).await.unwrap().succeeded());
        for lnd in [&network.fronts[0], &network.payers[0]] {
            give_discount(lnd, -10_000_000, 0).await;
        }
        let mut route = Self { network, firewall: None, forwarded: 0 };
        route.enable_trace().await;
        route.attach_firewall().await;
        route
    }

    async fn enable_trace(&self) {
        let level = DebugLevel { level_spec: "HSWC=trace".into() };
        call(&self.network.fronts[0], "/lnrpc.Lightning/DebugLevel", level).await;
    }

    async fn attach_firewall(&mut self) {
        self.network.wait_ready().await;
        if let Some(proxy) = self.network.proxies.first() {
            super::proxy::wait_attached(proxy).await;
            self.firewall = Some(Firewall::start(proxy, &self.network.fronts[0], u64::MAX).await);
        }
    }

    fn logged(&self, text: &str) -> usize {
        std::fs::read_to_string(self.network.fronts[0].process.log()).unwrap().matches(text).count()
    }

    async fn wait_logged(&self, text: &str, before: usize) {
        wait_until(text, || async { (self.logged(text) > before).then_some(()) }).await;
    }

    async fn wait_htlcs(&self, what: &str, fits: impl Fn(&[Htlc]) -> bool) -> Vec<Htlc> {
        wait_until(what, || async {
            let channels = self.network.fronts[0].channels().await;
            let htlcs: Vec<_> = channels.into_iter().flat_map(|channel| channel.pending_htlcs).collect();
            fits(&htlcs).then_some(htlcs)
        })
        .await
    }

    async fn pay(&self, value_msat: i64) -> (Preimage, JoinHandle<Payment>) {
        self.wait_htlcs("earlier HTLCs are resolved", <[Htlc]>::is_empty).await;
        let (carol, preimage) = (&self.network.payers[1], Preimage(rand::random()));
        let hint = HopHint {
            node_id: self.network.fronts[0].pubkey.clone(),
            chan_id: carol.channels().await[0].chan_id,
            cltv_expiry_delta: 80,
            ..HopHint::default()
        };
        let request = AddHoldInvoiceRequest {
            hash: preimage.payment_hash().0.to_vec().into(),
            value_msat,
            route_hints: vec![RouteHint { hop_hints: vec![hint] }],
            ..AddHoldInvoiceRequest::default()
        };
        let invoice: AddHoldInvoiceResp =
            carol.client.call("/invoicesrpc.Invoices/AddHoldInvoice", request).await.unwrap();
        let (payer, payment) =
            (self.network.payers[0].client.clone(), SendPayment::for_request(invoice.payment_request));
        (preimage, tokio::spawn(async move { payer.pay(payment).await.unwrap() }))
    }

    /// Waits for alice's outgoing HTLC and checks that no duplicate preceded it. An HTLC's index equals the number of
    /// HTLCs sent before it.
    async fn wait_forwarded(&mut self) {
        let is_outgoing = |htlc: &Htlc| !htlc.incoming && htlc.locked_in;
        let htlcs = self.wait_htlcs("alice has forwarded", |htlcs| htlcs.iter().any(is_outgoing)).await;
        let index = htlcs.into_iter().find(is_outgoing).unwrap().htlc_index;
        assert_eq!(index, self.forwarded, "alice sent a second outgoing HTLC for the previous payment");
        self.forwarded += 1;
    }

    async fn settle(&self, preimage: &Preimage) {
        let settle = SettleInvoiceMsg { preimage: preimage.0.to_vec().into() };
        call(&self.network.payers[1], "/invoicesrpc.Invoices/SettleInvoice", settle).await;
    }

    /// Stops whichever process has LND's interceptor stream.
    async fn kill_interceptor(&mut self) {
        if let Some(proxy) = self.network.proxies.first_mut() {
            return proxy.kill_all().await.unwrap();
        }
        for replica in &mut self.network.cluster.replicas {
            replica.process.kill().await.unwrap();
        }
    }

    async fn restart_interceptor(&mut self) {
        if let Some(proxy) = self.network.proxies.first_mut() {
            proxy.restart().await.unwrap();
        } else {
            for at in 0..self.network.cluster.replicas.len() {
                self.network.cluster.restart_replica(at).unwrap();
            }
        }
        self.attach_firewall().await;
    }

    /// Makes LND replay a forward by reconnecting the payer, which then withholds its revocation while carol settles.
    async fn replay_and_stall(&mut self, value_msat: i64, with_restart: bool) {
        self.network.step(&format!("replay of {value_msat} msat; interceptor restart: {with_restart}"));
        let (preimage, payment) = self.pay(value_msat).await;
        self.wait_forwarded().await;
        let (replayed, resumed) = (self.logged(REPLAYED), self.logged(RESUMED));
        if with_restart {
            self.kill_interceptor().await;
        }
        self.network.disconnect(&self.network.payers[0]).await;
        self.wait_logged(REPLAYED, replayed).await;
        self.network.payers[0].process.pause().unwrap();
        self.settle(&preimage).await;
        let is_closed =
            |htlcs: &[Htlc]| matches!(htlcs, [htlc] if htlc.locked_in && htlc.forwarding_channel == 0);
        self.wait_htlcs("the circuit is deleted and the HTLC still listed", is_closed).await;
        if with_restart {
            self.restart_interceptor().await;
        }
        self.wait_logged(RESUMED, resumed).await;
        self.network.payers[0].process.resume().unwrap();
        assert!(payment.await.unwrap().succeeded());
    }

    /// Restarts the interceptor before it answers a new forward. The forward now looks like a replay, so it gets a
    /// guarded resume (docs/glossary.md), which fails it back. The payer's retry succeeds.
    async fn restart_before_the_first_answer(&mut self) {
        self.network.step("the interceptor restarts while a new forward waits");
        self.firewall = None;
        if self.network.proxies.is_empty() {
            self.network.cluster.replicas.iter_mut().for_each(|replica| replica.process.pause().unwrap());
        }
        let delivered = self.logged(DELIVERED);
        let (preimage, payment) = self.pay(1_000_000).await;
        self.wait_logged(DELIVERED, delivered).await;
        self.kill_interceptor().await;
        self.restart_interceptor().await;
        self.wait_forwarded().await;
        self.settle(&preimage).await;
        let payment = payment.await.unwrap();
        let failures: Vec<_> =
            payment.attempts.iter().map(|attempt| Some(attempt.failure.as_ref()?.code)).collect();
        assert_eq!((payment.succeeded(), failures), (true, vec![Some(FEE_INSUFFICIENT), None]));
    }

    /// Restarts LND mid-forward. Answering its replay must not refund the payer while the outgoing HTLC is pending.
    async fn restart_lnd_during_a_forward(&mut self) {
        self.network.step("LND restarts with an open circuit");
        let (preimage, payment) = self.pay(1_000_000).await;
        self.wait_forwarded().await;
        self.kill_interceptor().await;
        self.network.fronts[0].restart().await;
        self.enable_trace().await;
        let resumed = self.logged(RESUMED);
        self.restart_interceptor().await;
        self.wait_logged(RESUMED, resumed).await;
        self.settle(&preimage).await;
        let payment = payment.await.unwrap();
        assert!(payment.succeeded() && payment.attempts.len() == 1, "{payment:?}");
    }

    async fn run(mut self) {
        for (value_msat, with_restart) in [(1_000_000, true), (1_000_000, false), (1, true)] {
            self.replay_and_stall(value_msat, with_restart).await;
        }
        self.restart_lnd_during_a_forward().await;
        self.restart_before_the_first_answer().await;
        self.network.end().await;
    }
}

scenario!(lnd: a_forward_is_paid_once_behind_a_proxy);
async fn a_forward_is_paid_once_behind_a_proxy(backend: Backend) {
    ForwardingTest::start(backend, true).await.run().await;
}

scenario!(lnd: a_forward_is_paid_once_without_a_proxy);
async fn a_forward_is_paid_once_without_a_proxy(backend: Backend) {
    ForwardingTest::start(backend, false).await.run().await;
}
