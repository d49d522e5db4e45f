//! Recognises the cluster's own invoices by their secret, which only the cluster can issue. A hash alone proves nothing.

use crate::handlers::shared::context::Context;
use mux_proto::lnrpc::BlindedPaymentPath;
use mux_proto::routerrpc::SendPaymentRequest;
use mux_raft::machine::applications::offers::OfferPayment;
use mux_raft::machine::model::InvoiceTerms;
use mux_raft::machine::model::parts::{CustomRecords, RECORD_BYTES_PER_ENTRY_MAX};
use mux_raft::machine::receiving::internal::InvoiceClaim;
use mux_raft::types::{ApplicationId, PaymentHash, PaymentSecret};
use muxd_lightning::blinding::open_last_hop;
use muxd_lightning::invoice::LND_HOLD_EXPIRY_DELTA;

/// The blocks that LND adds to an invoice's final CLTV delta.
const PADDING_BLOCKS: u32 = 3;

/// LND refuses a custom record below this type.
const CUSTOM_TYPE_MIN: u64 = 65_536;

pub(crate) struct OwnInvoice {
    secret: PaymentSecret,
    terms: InvoiceTerms,
    offer: Option<OfferPayment>,
}

impl OwnInvoice {
    /// For an invoice whose destination is the virtual node.
    pub(crate) fn with_secret(context: &Context, hash: &PaymentHash, secret: PaymentSecret) -> Option<Self> {
        Some(Self { terms: context.keys.secrets().open(hash, &secret)?, secret, offer: None })
    }

    /// For the invoice of an offer, whose secret is in the last hop of each path.
    pub(crate) fn behind_paths(
        context: &Context,
        hash: &PaymentHash,
        paths: &[BlindedPaymentPath],
    ) -> Option<Self> {
        let data = &paths.first()?.blinded_path.as_ref()?.blinded_hops.last()?.encrypted_data;
        let scids: Vec<_> = context.read_cluster(|state| {
            let policies = state
                .cluster
                .all_front_nodes()
                .flat_map(|front| front.former_policies.iter().chain([&front.policy]));
            policies.map(|policy| policy.scid).collect()
        });
        let (secret, offer) =
            scids.into_iter().find_map(|scid| open_last_hop(&context.keys, hash, scid, data))?;
        Some(Self { offer: Some(offer), ..Self::with_secret(context, hash, secret)? })
    }

    pub(crate) fn owner(&self) -> Option<ApplicationId> {
        self.terms.owner(&self.secret)
    }

    /// Returns `None` if the request asks for a route, or has options that LND must refuse with its own error.
    pub(crate) fn claim(self, options: &SendPaymentRequest) -> Option<InvoiceClaim> {
        let Self { secret, terms, offer } = self;
        let blocks = u32::from(terms.min_final_cltv) + PADDING_BLOCKS;
        let mut records: Vec<_> =
            options.dest_custom_records.iter().map(|(kind, value)| (*kind, value.to_vec())).collect();
        records.sort();
        let records = CustomRecords(records);
        let is_possible = options.outgoing_chan_ids.is_empty()
            && options.last_hop_pubkey.is_empty()
            && (options.cltv_limit == 0 || i64::from(options.cltv_limit) >= i64::from(blocks))
            && records.0.iter().all(|(kind, _)| *kind >= CUSTOM_TYPE_MIN)
            && records.size() <= RECORD_BYTES_PER_ENTRY_MAX;
        // The payee then sees the expiry that an HTLC from a direct peer would have.
        let hold_blocks = blocks.saturating_sub(LND_HOLD_EXPIRY_DELTA);
        is_possible.then_some(InvoiceClaim { secret, terms, hold_blocks, records, offer })
    }
}
