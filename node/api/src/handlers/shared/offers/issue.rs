//! Creates the invoices with which this replica answers invoice requests.

use crate::handlers::shared::context::Context;
use crate::handlers::shared::hints::{choose_for_offer, limit_paths};
use crate::handlers::shared::view::best_tip;
use anyhow::{Context as _, anyhow};
use mux_raft::machine::applications::offers::OfferPayment;
use mux_raft::machine::books::disk_space::NewWork;
use mux_raft::types::{ApplicationId, Msat};
use muxd_lightning::blinding::BlindedInvoice;
use muxd_lightning::invoice::{self, InvoiceDescription, InvoiceHash, InvoiceSpec, Issuer};
use muxd_offers::request::RequestError;
use muxd_replica::offers::{BlindedIssuer, MessageProxies, MessengerSetup, OfferMessenger};
use std::sync::Arc;

impl Context {
    /// Lets the API use onion messages. The caller must tick the result.
    pub fn serve_offers(self: &Arc<Self>, proxies: Arc<dyn MessageProxies>) -> Arc<OfferMessenger> {
        let setup = MessengerSetup {
            consensus: self.consensus(),
            keys: Arc::clone(&self.keys),
            network: self.config.network,
            wiring: self.wiring.clone(),
            proxies,
            issuer: Arc::<Self>::downgrade(self),
            stop: self.stop(),
        };
        Arc::clone(self.offers.get_or_init(|| OfferMessenger::new(setup)))
    }

    /// Leaves new invoice requests to other replicas.
    pub fn drain_offers(&self) {
        if let Some(messenger) = self.offers.get() {
            messenger.begin_drain();
        }
    }
}

impl BlindedIssuer for Context {
    fn issue_blinded(
        &self,
        owner: Option<ApplicationId>,
        amount: Msat,
        payment: &OfferPayment,
    ) -> anyhow::Result<BlindedInvoice> {
        // The payer does not learn the reason.
        anyhow::ensure!(self.read_cluster(|state| state.takes_new_work()), "the cluster is being upgraded");
        self.require_disk_space(NewWork::IncomingPayment, owner).map_err(anyhow::Error::msg)?;
        let (now_s, log_offset_s) =
            self.invoice_time().map_err(|_| anyhow!("the recipient cannot tell the time"))?;
        // The payment secret contains the expiry, so the cluster also refuses HTLCs once the offer has expired.
        let end_ms =
            self.read_cluster(|state| state.applications.offer(&payment.offer)?.record.expires_at_ms);
        let remaining_s = end_ms.map_or(u64::MAX, |end_ms| (end_ms / 1_000).saturating_sub(now_s));
        if remaining_s == 0 {
            return Err(RequestError::Expired.into());
        }
        let (defaults, facts) = (&self.config.invoices, self.node_facts());
        // Strangers must not be able to steer the rotation of BOLT 11 invoices.
        let turn = usize::from(rand::random::<u16>());
        let (hints, entry_hops) =
            self.read_cluster(|state| choose_for_offer(state, &facts, amount, defaults.hints, turn));
        let (tip, mark, margin_blocks) = self.read_cluster(|state| {
            (best_tip(state), state.restore.restore_mark(), state.cluster.settings().margin_blocks)
        });
        let height = tip.context("no front node has reported a block height")?.height;
        let mut spec = InvoiceSpec {
            hash: InvoiceHash::Stateless,
            amount_msat: amount,
            description: InvoiceDescription::Plain(String::new()),
            label: None,
            expiry_s: defaults.expiry_secs.unwrap_or(invoice::DEFAULT_EXPIRY_S).min(remaining_s),
            min_final_cltv: defaults.min_final_cltv,
            fallback: None,
            hints,
        };
        invoice::make_payable(&mut spec, margin_blocks);
        let issuer = Issuer { mark, owner, log_offset_s };
        let mut invoice = invoice::create_blinded(
            &self.keys,
            (&spec, &entry_hops),
            issuer,
            payment,
            height,
            now_s,
            &mut rand::rng(),
        )?;
        limit_paths(&mut invoice.paths, &spec.hints, &facts);
        Ok(invoice)
    }
}
