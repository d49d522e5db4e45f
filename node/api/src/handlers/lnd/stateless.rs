//! Gives a stateless invoice a payment request, so that it looks like an ordinary invoice.
//!
//! The original is never stored. The replacement has the same hash, secret, amount and time of expiry, and for a
//! Lightning address the same description hash. It is dated at the first HTLC, and has hints for the current front nodes.
//!
//! An invoice for a BOLT 12 offer also gets one, because applications decode it. Paying it pays that same invoice, at
//! most once, and changes none of the offer's details.

use crate::handlers::shared::context::Context;
use mux_raft::machine::model::Invoice;
use muxd_lightning::invoice::{Hint, InvoiceDescription, InvoiceHash, InvoiceSpec, recreate};

/// Returns the same payment request on every replica, or an empty string if none can be signed. `address` is the
/// invoice's Lightning address, or empty.
pub(super) fn payment_request(context: &Context, invoice: &Invoice, address: &str) -> String {
    let created_s = context.calendar().date(invoice.created_at_ms) / 1_000;
    let description = match context.addresses.current().payee(address) {
        Some(payee) => InvoiceDescription::Hash(payee.description_hash()),
        None => InvoiceDescription::Plain(invoice.description.clone()),
    };
    let hints = context.read_cluster(|state| {
        let fronts = state.cluster.front_nodes().take(context.config.invoices.hints);
        fronts.map(|front| Hint { node: front.node, policy: front.policy }).collect()
    });
    let spec = InvoiceSpec {
        hash: InvoiceHash::Stateless,
        amount_msat: invoice.terms.amount_msat,
        description,
        label: None,
        expiry_s: (invoice.terms.expires_at_ms / 1_000).saturating_sub(invoice.created_at_ms / 1_000),
        min_final_cltv: invoice.terms.min_final_cltv,
        fallback: None,
        hints,
    };
    recreate(&context.keys, context.config.network, &spec, created_s, &invoice.hash, &invoice.secret)
        .unwrap_or_default()
}
