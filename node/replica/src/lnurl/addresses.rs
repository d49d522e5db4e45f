//! Finds the Lightning address that an invoice was created for.
//!
//! The invoice's payment secret contains a [`Label`] that is derived from the address, and a known address is
//! looked up by that label. The address therefore need not be stored, payers cannot forge it, and changing its
//! description has no effect. Payers can append any `+tag` to the name, so a tagged address is stored in the memo, and
//! is trusted only if it matches the label.

use crate::config::payees::{Payee, Payees};
use mux_raft::blocking::{BlockingRunner, BlockingWork};
use mux_raft::consensus::Consensus;
use mux_raft::machine::model::{Event, Invoice, InvoiceKind};
use mux_raft::types::PaymentHash;
use muxd_lightning::keys::ClusterKeys;
use muxd_lightning::secrets::Label;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// Returns the memo to store with an invoice, or an empty string if there is nothing to store. Comments contain no line
/// breaks, so a line break separates the address from the comment.
pub(super) fn memo(address: &str, comment: String) -> String {
    match (without_tag(address), comment.as_str()) {
        (None, _) => comment,
        (Some(_), "") => address.to_owned(),
        (Some(_), comment) => format!("{address}\n{comment}"),
    }
}

/// Returns the address without its `+tag`, or `None` if it has no tag.
fn without_tag(address: &str) -> Option<String> {
    let (name, rest) = address.split_once('+')?;
    let (_, domain) = rest.split_once('@')?;
    Some(format!("{name}@{domain}"))
}

/// Returns an address's label in invoices without and with an owner.
fn labels(keys: &ClusterKeys, address: &str) -> [Label; 2] {
    let label = keys.secrets().label(address);
    [label, label.shortened()]
}

/// Maps invoices to Lightning addresses.
pub struct Addresses {
    payees: Payees,
    keys: Arc<ClusterKeys>,
    by_label: BTreeMap<Label, String>,
    /// A cache of each invoice's address, because many subscribers receive the same event. An empty string means that
    /// the invoice has no address.
    known: Mutex<HashMap<PaymentHash, String>>,
}

/// The cache is cleared when it exceeds this number of entries.
const KNOWN_MAX: usize = 10_000;

impl Addresses {
    /// Creates the mapping for the configured payees.
    #[must_use]
    pub fn new(payees: &Payees, keys: Arc<ClusterKeys>) -> Self {
        Self::with_names(payees.clone(), &BTreeSet::new(), keys)
    }

    /// Creates a mapping that also recognizes `names`, whether or not they are still served.
    pub(super) fn with_names(payees: Payees, names: &BTreeSet<String>, keys: Arc<ClusterKeys>) -> Self {
        let named = names.iter().filter_map(|name| payees.domain().map(|domain| format!("{name}@{domain}")));
        let all = payees.addresses().map(str::to_owned).chain(named);
        let by_label =
            all.flat_map(|address| labels(&keys, &address).map(|label| (label, address.clone()))).collect();
        Self { payees, keys, by_label, known: Mutex::default() }
    }

    /// Finds a served address like [`Payees::find`].
    #[must_use]
    pub fn payee(&self, typed: &str) -> Option<Payee> {
        self.payees.domain().and_then(|_| self.payees.find(typed))
    }

    /// Returns the address that an invoice was created for, and the invoice's description without that address. The
    /// address is empty if the invoice has none or the address is no longer configured.
    #[must_use]
    pub fn read<'a>(&'a self, invoice: &'a Invoice) -> (&'a str, &'a str) {
        let (secrets, description) = (self.keys.secrets(), invoice.description.as_str());
        if invoice.terms.kind == InvoiceKind::Hold {
            return ("", description);
        }
        let label = secrets.label_of(&invoice.secret);
        if let Some(address) = self.by_label.get(&label) {
            return (address, description);
        }
        let (address, comment) = description.split_once('\n').unwrap_or((description, ""));
        match without_tag(address) {
            Some(name) if labels(&self.keys, address).contains(&label) => {
                let is_known = self.by_label.contains_key(&secrets.label(&name));
                (if is_known { address } else { "" }, comment)
            }
            _ => ("", description),
        }
    }

    /// Maps the events' payment hashes to Lightning addresses. Omits invoices that were not created for a Lightning
    /// address.
    pub async fn of_events(
        self: &Arc<Self>,
        events: impl Iterator<Item = &Event>,
        consensus: &Arc<dyn Consensus>,
        blocking: &BlockingRunner,
    ) -> anyhow::Result<BTreeMap<PaymentHash, String>> {
        if self.by_label.is_empty() {
            return Ok(BTreeMap::new());
        }
        let mut wanted: BTreeSet<_> = events.map(|event| event.hash).collect();
        let mut addresses = BTreeMap::new();
        {
            let known = self.known.lock();
            wanted.retain(|hash| {
                known.get(hash).is_none_or(|address| {
                    addresses.insert(*hash, address.clone());
                    false
                })
            });
        }
        // Check memory first. Most invoices are there, which avoids waking a blocking thread for each of many
        // subscribers.
        let mut found = Vec::new();
        wanted.retain(|hash| {
            let recent = consensus.state().invoice_in_memory(hash);
            let is_archived = recent.is_none();
            found.extend(recent);
            is_archived
        });
        if !wanted.is_empty() {
            let consensus = Arc::clone(consensus);
            let read = move || {
                let find = |hash| consensus.state().find_invoice(hash);
                wanted.iter().map(find).collect::<Result<Vec<_>, _>>()
            };
            let archived = blocking.run(BlockingWork::Archive, read).await?;
            found.extend(archived?.into_iter().flatten());
        }
        if !found.is_empty() {
            let mut known = self.known.lock();
            if known.len() > KNOWN_MAX {
                known.clear();
            }
            for invoice in found.into_iter().map(|found| found.invoice) {
                let address = self.read(&invoice).0.to_owned();
                known.insert(invoice.hash, address.clone());
                addresses.insert(invoice.hash, address);
            }
        }
        addresses.retain(|_, address| !address.is_empty());
        Ok(addresses)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::payees::tests::shop;
    use crate::config::{Lnurl, LnurlName};
    use mux_raft::local::LocalConsensus;
    use mux_raft::machine::Command;
    use mux_raft::machine::command::NewInvoice;
    use mux_raft::machine::model::{InvoiceState, InvoiceTerms};
    use mux_raft::types::Msat;
    use muxd_lightning::keys::ClusterSeed;
    use muxd_lightning::secrets::KEY_EPOCH;

    fn keys() -> Arc<ClusterKeys> {
        Arc::new(ClusterKeys::derive(&ClusterSeed::from_bytes([1; 32])))
    }

    fn addresses(names: &[&str]) -> Addresses {
        let names = names.iter().map(|name| LnurlName { name: (*name).into(), ..shop() }).collect();
        let config = Lnurl { domain: "pay.example".into(), names, ..Lnurl::default() };
        Addresses::new(&Payees::of(&config).0, keys())
    }

    fn invoice(address: &str, description: String) -> Invoice {
        let terms = InvoiceTerms {
            kind: InvoiceKind::Stored,
            amount_msat: Msat(1),
            expires_at_ms: 1_000,
            min_final_cltv: 80,
            key_epoch: KEY_EPOCH,
        };
        let label = (!address.is_empty()).then(|| keys().secrets().label(address));
        let (secret, hash) = keys().secrets().issue_labelled(&terms, label, &mut rand::rng()).unwrap();
        Invoice {
            offer_payment: None,
            annotation: None,
            hash,
            secret,
            terms,
            state: InvoiceState::Open,
            payment_request: String::new(),
            description,
            description_hash: None,
            add_index: 1,
            decision_index: 0,
            settle_index: 0,
            created_at_ms: 0,
            decided_at_ms: 0,
            finalized_at_ms: 0,
            attempt: 0,
            set: None,
            received_msat: Msat::ZERO,
            preimage: None,
        }
    }

    #[test]
    fn an_invoice_shows_its_address_only_while_the_name_is_configured() {
        let (plain, tagged) = ("shop@pay.example", "shop+table5@pay.example");
        for (address, comment) in [(plain, ""), (plain, "hi"), (tagged, ""), (tagged, "hi"), (tagged, tagged)]
        {
            let invoice = invoice(address, memo(address, comment.into()));
            assert_eq!(addresses(&["bar", "shop"]).read(&invoice), (address, comment));
            assert_eq!(addresses(&["bar"]).read(&invoice), ("", comment));
            assert_eq!(addresses(&[]).read(&invoice), ("", comment));
        }
    }

    #[tokio::test]
    async fn the_address_of_an_invoice_in_memory_is_found_without_a_blocking_thread() {
        let (address, local) = ("shop@pay.example", LocalConsensus::new(1, 0));
        let Invoice { hash, secret, terms, .. } = invoice(address, String::new());
        let (payment_request, description) = (String::new(), String::new());
        let new =
            NewInvoice { hash, secret, terms, payment_request, description, description_hash: Some([1; 32]) };
        local.commit(Command::AddInvoice(Box::new(new)), None);
        let events: Vec<_> = local.state().read(|state| state.receiving.events_after(0).cloned().collect());
        let consensus: Arc<dyn Consensus> = Arc::new(local);
        let blocking = BlockingRunner::inline(|_| panic!("an invoice in memory needs no blocking thread"));
        let found = Arc::new(addresses(&["shop"])).of_events(events.iter(), &consensus, &blocking).await;
        assert_eq!(found.unwrap(), BTreeMap::from([(hash, address.to_owned())]));
    }

    #[test]
    fn a_memo_that_looks_like_an_address_is_not_read_as_the_paid_address() {
        let addresses = addresses(&["shop"]);
        for text in ["shop@pay.example", "shop+a@pay.example", "shop+a@pay.example\nhi", "+@", ""] {
            assert_eq!(addresses.read(&invoice("", text.into())), ("", text));
            assert_eq!(addresses.read(&invoice("shop@pay.example", text.into())), ("shop@pay.example", text));
        }
        let hold = invoice("shop@pay.example", "hi".into());
        let terms = InvoiceTerms { kind: InvoiceKind::Hold, ..hold.terms };
        assert_eq!(addresses.read(&Invoice { terms, ..hold }), ("", "hi"));
    }
}
