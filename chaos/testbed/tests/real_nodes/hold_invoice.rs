//! Helpers for hold invoice payments in which the payer goes offline, comes back or force-closes.

use super::rpc::{EmptyMessage, PaymentStatus};
use super::{Lnd, Network, Payment, SendPayment, TIMEOUT, wait_until};
use mux_proto::invoicesrpc::{AddHoldInvoiceRequest, AddHoldInvoiceResp, SettleInvoiceMsg};
use mux_proto::lnrpc::{self as api, invoice::InvoiceState};
use mux_proto::lnrpc::{ChannelPoint, CloseChannelRequest, channel_point::FundingTxid};
use mux_raft::types::{PaymentHash, Preimage};
use mux_testbed::cluster::until;
use prost::Message;
use std::time::Duration;

/// The amount of each hold invoice: enough to pay for its claim on chain.
pub const HELD_MSAT: u64 = 400_000_000;

/// The final CLTV delta for LND's own hold invoices. It equals the cluster's final delta plus that of its route hint,
/// so that HTLCs for both kinds of invoice expire at the same height.
const LND_CLTV_DELTA: u64 = 160;

/// The time that nodes get to publish their transactions after a block.
pub const BLOCK_INTERVAL: Duration = Duration::from_millis(1_500);

/// More blocks than a force-close and a claim need together.
const CLAIM_BLOCKS: u32 = 20;

/// The issuer of a hold invoice. The tests call both issuers through LND's API.
#[derive(Clone, Copy, Debug)]
pub enum Payee {
    Cluster,
    /// The first front node itself.
    Lnd,
}

/// A hold invoice.
pub struct HoldInvoice {
    pub payee: Payee,
    preimage: Preimage,
    pub hash: PaymentHash,
    pub payment_request: String,
}

impl HoldInvoice {
    pub async fn add(network: &Network, payee: Payee) -> Self {
        Self::with_expiry(network, payee, 0).await
    }

    /// Adds an invoice that expires after this many seconds, or after the default time for 0.
    pub async fn with_expiry(network: &Network, payee: Payee, seconds: u32) -> Self {
        let preimage = Preimage(rand::random());
        let hash = preimage.payment_hash();
        let value_msat = HELD_MSAT.try_into().unwrap();
        let request = AddHoldInvoiceRequest {
            hash: hash.0.to_vec().into(),
            value_msat,
            expiry: seconds.into(),
            ..Default::default()
        };
        let added: AddHoldInvoiceResp = match payee {
            Payee::Cluster => {
                // The cluster learns of a new node's release with a link report.
                let add =
                    || async { network.clients()[0].holds.add_hold_invoice(request.clone()).await.ok() };
                wait_until("a node carries hold invoices", add).await.into_inner()
            }
            Payee::Lnd => {
                let request = AddHoldInvoiceRequest { cltv_expiry: LND_CLTV_DELTA, ..request };
                network.fronts[0].client.call("/invoicesrpc.Invoices/AddHoldInvoice", request).await.unwrap()
            }
        };
        Self { payee, preimage, hash, payment_request: added.payment_request }
    }

    /// Adds an invoice, pays it in equal parts, and waits until it is accepted.
    pub async fn accepted(network: &Network, payee: Payee, payer: usize, parts: u64) -> Self {
        let held = Self::add(network, payee).await;
        let request = SendPayment::for_request(held.payment_request.clone());
        network.payers[payer]
            .begin_payment(SendPayment { max_shard_size_msat: HELD_MSAT / parts, ..request })
            .await;
        assert_eq!(held.wait(network, InvoiceState::Accepted).await.htlcs.len() as u64, parts);
        held
    }

    pub async fn look_up(&self, network: &Network) -> Option<api::Invoice> {
        let request = api::PaymentHash { r_hash: self.hash.0.to_vec().into(), ..Default::default() };
        match self.payee {
            Payee::Cluster => {
                Some(network.clients()[0].lightning.lookup_invoice(request).await.ok()?.into_inner())
            }
            Payee::Lnd => network.fronts[0].client.call("/lnrpc.Lightning/LookupInvoice", request).await.ok(),
        }
    }

    pub async fn wait(&self, network: &Network, state: InvoiceState) -> api::Invoice {
        let reached = || async { self.look_up(network).await.filter(|invoice| invoice.state() == state) };
        wait_until(&format!("the invoice of {:?} is {state:?}", self.payee), reached).await
    }

    pub async fn wait_on_chain(&self, network: &Network) {
        let on_chain = || async {
            let invoice = network.clients()[0].invoice(self.hash).await.ok()??;
            invoice.htlcs.iter().all(|htlc| htlc.on_chain).then_some(())
        };
        wait_until("the cluster sees the HTLC on chain", on_chain).await;
    }

    pub async fn settle(&self, network: &Network) {
        let request = SettleInvoiceMsg { preimage: self.preimage.0.to_vec().into() };
        let settled = match self.payee {
            Payee::Cluster => {
                network.clients()[0].holds.settle_invoice(request).await.map(|_| EmptyMessage {})
            }
            Payee::Lnd => network.fronts[0].client.call("/invoicesrpc.Invoices/SettleInvoice", request).await,
        };
        settled.unwrap_or_else(|status| panic!("{:?} refused to settle: {status}", self.payee));
    }
}

#[derive(Clone, PartialEq, Message)]
struct PaymentList {
    #[prost(message, repeated, tag = "1")]
    payments: Vec<Payment>,
}

#[derive(Clone, PartialEq, Message)]
struct PendingSweeps {
    #[prost(message, repeated, tag = "1")]
    sweeps: Vec<PendingSweep>,
}

#[derive(Clone, PartialEq, Message)]
struct PendingSweep {
    #[prost(uint64, tag = "13")]
    budget_sat: u64,
    #[prost(uint32, tag = "14")]
    deadline_height: u32,
}

impl Lnd {
    /// Returns the largest fee budget among this node's sweeps whose deadline is below `height`.
    pub async fn fee_budget_sat(&self, height: u32) -> Option<u64> {
        let PendingSweeps { sweeps } =
            self.client.call("/walletrpc.WalletKit/PendingSweeps", EmptyMessage {}).await.unwrap();
        sweeps.iter().filter(|sweep| sweep.deadline_height < height).map(|sweep| sweep.budget_sat).max()
    }

    async fn all_payments(&self) -> Vec<Payment> {
        let listed = self.client.call(
            "/lnrpc.Lightning/ListPayments",
            api::ListPaymentsRequest { include_incomplete: true, ..Default::default() },
        );
        let PaymentList { payments } = listed.await.unwrap();
        payments
    }

    /// Starts a payment and returns once its first HTLC is in flight. The payment survives a restart of this node.
    pub async fn begin_payment(&self, request: SendPayment) {
        let (client, before) = (self.client.clone(), self.all_payments().await.len());
        tokio::spawn(async move { client.pay(request).await });
        let sent = || async { self.all_payments().await.get(before)?.attempts.first().map(|_| ()) };
        wait_until("the payment has an attempt", sent).await;
    }

    /// Returns whether this node's payment succeeded, or `None` while an HTLC is in flight.
    pub async fn has_paid(&self, hash: PaymentHash) -> Option<bool> {
        let payment = self.all_payments().await.into_iter().find(|payment| payment.hash() == hash).unwrap();
        matches!(payment.status(), PaymentStatus::Succeeded | PaymentStatus::Failed)
            .then(|| payment.succeeded())
    }

    /// Returns the earliest expiry height of the pending HTLCs with this hash, or `None` if no open channel has one.
    pub async fn htlc_expiry(&self, hash: PaymentHash) -> Option<u32> {
        let htlcs = self.channels().await.into_iter().flat_map(|channel| channel.pending_htlcs);
        htlcs.filter(|htlc| htlc.hash_lock == hash.0[..]).map(|htlc| htlc.expiration_height).min()
    }

    /// Force-closes this node's first channel.
    pub async fn force_close(&self) {
        self.force_close_channel(self.channels().await[0].chan_id).await;
    }

    pub async fn channel_point(&self, chan_id: u64) -> ChannelPoint {
        let channel = self.channels().await.into_iter().find(|channel| channel.chan_id == chan_id).unwrap();
        let (txid, index) = channel.channel_point.split_once(':').unwrap();
        let funding_txid = Some(FundingTxid::FundingTxidStr(txid.to_owned()));
        ChannelPoint { funding_txid, output_index: index.parse().unwrap() }
    }

    pub async fn force_close_channel(&self, chan_id: u64) {
        let channel_point = Some(self.channel_point(chan_id).await);
        let request = CloseChannelRequest { channel_point, force: true };
        self.client.first_update("/lnrpc.Lightning/CloseChannel", request).await.unwrap();
    }
}

impl Network {
    pub async fn mine_to(&self, height: u32) {
        let tip = u32::try_from(self.chain.height().await.unwrap()).unwrap();
        self.mine(height - tip).await;
    }

    /// Mines block by block until the payment is resolved. Returns whether it succeeded.
    pub async fn mine_until_resolved(&self, payer: usize, hash: PaymentHash) -> bool {
        for _ in 0..CLAIM_BLOCKS {
            if let Ok(paid) =
                until("the payment is resolved", BLOCK_INTERVAL, || self.payers[payer].has_paid(hash)).await
            {
                return paid;
            }
            self.mine(1).await;
        }
        panic!("payment {hash} is still in flight after {CLAIM_BLOCKS} blocks");
    }

    /// Mines until the protective force-close is due: 38 blocks before `expiry`, or 17 on Core Lightning. Returns whether it happened.
    pub async fn mine_to_force_close(&self, hash: PaymentHash, expiry: u32) -> bool {
        self.mine_to(expiry - if self.backend.is_cln() { 17 } else { 38 }).await;
        let is_closing = || async { self.front_htlc_expiry(hash).await.is_none().then_some(()) };
        until("the channel is force-closed", TIMEOUT / 3, is_closing).await.is_ok()
    }
}
