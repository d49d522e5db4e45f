//! Finds the invoices of events, and for which BOLT 12 offer they were paid.

use mux_raft::blocking::{BlockingRunner, BlockingWork};
use mux_raft::consensus::Consensus;
use mux_raft::machine::ArchiveUnreadable;
use mux_raft::machine::applications::offers::OfferPayment;
use mux_raft::machine::model::{Event, Invoice};
use mux_raft::types::{PaymentHash, Scope};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What the payer of each invoice asked for. Invoices that are not for an offer are omitted.
pub type PaidOffers = BTreeMap<PaymentHash, OfferPayment>;

/// Looks up the events' invoices. Uses a blocking thread only for those that are on disk.
///
/// # Errors
/// Fails if the archive cannot be read.
pub async fn of_events(
    events: &[Event],
    scope: Scope,
    consensus: &Arc<dyn Consensus>,
    blocking: &BlockingRunner,
) -> anyhow::Result<PaidOffers> {
    let last = consensus.state().read(|state| state.applications.last_offer_event());
    let events = events.iter().filter(|event| event.sequence <= last);
    details(events, scope, consensus, blocking, |invoice| invoice.offer_payment.as_deref().cloned()).await
}

/// Returns a detail of each event's invoice.
pub(crate) async fn details<T: Send + 'static>(
    events: impl Iterator<Item = &Event>,
    scope: Scope,
    consensus: &Arc<dyn Consensus>,
    blocking: &BlockingRunner,
    detail: fn(&Invoice) -> Option<T>,
) -> anyhow::Result<BTreeMap<PaymentHash, T>> {
    let (mut found, mut archived) = (BTreeMap::new(), Vec::new());
    for hash in events.map(|event| event.hash).collect::<BTreeSet<_>>() {
        match consensus.state().scoped(scope).recent_invoice(&hash) {
            Some(invoice) => found.extend(detail(&invoice).map(|value| (hash, value))),
            None => archived.push(hash),
        }
    }
    if archived.is_empty() {
        return Ok(found);
    }
    let consensus = Arc::clone(consensus);
    let read = move || -> Result<_, ArchiveUnreadable> {
        for hash in archived {
            let one = consensus.state().scoped(scope).find_invoice(&hash)?;
            found.extend(one.and_then(|one| Some((hash, detail(&one.invoice)?))));
        }
        Ok(found)
    };
    Ok(blocking.run(BlockingWork::Archive, read).await??)
}

/// Returns the object that webhooks and LND's API show, with the fields of `mux.v1.OfferPayment`.
#[must_use]
pub fn to_json(payment: &OfferPayment) -> Value {
    json!({
        "offer_id": payment.offer.to_string(),
        "quantity": payment.quantity.unwrap_or(0),
        "payer_key": payment.payer_key.to_string(),
        "payer_note": payment.note,
    })
}
