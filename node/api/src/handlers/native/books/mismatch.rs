//! Compares one receipt of a settle decision with the cluster's record of that payment.

use mux_raft::archive::FoundInvoice;
use mux_raft::machine::model::{Htlc, InvoiceState};
use mux_raft::machine::restore::receipt::Receipt;

/// A cluster reaches higher indexes only through a restore.
const UNRESTORED_INDEX_MAX: u64 = 1 << 40;

/// Returns whether the invoice is decided, and has a part in common with the receipt.
pub(super) fn is_same_payment(receipt: &Receipt, found: &FoundInvoice) -> bool {
    let sets = receipt.invoice.set.as_ref().zip(found.invoice.set.as_ref());
    found.invoice.state.is_decided() && sets.is_some_and(|(one, other)| !one.parts.is_disjoint(&other.parts))
}

/// Describes the first difference that neither the payment's progress nor a restore explains.
pub(super) fn mismatch(receipt: &Receipt, found: &FoundInvoice, generation: u64) -> Option<String> {
    let (journal, cluster) = (&receipt.invoice, &found.invoice);
    let is_restored = receipt.origin.generation != generation;
    let differs = |name: &str, journal: String, cluster: String| {
        (journal != cluster)
            .then(|| format!("{name} is {journal} in the journal, but {cluster} in the cluster"))
    };
    let amounts = |htlc: &Htlc| (htlc.outgoing_amount_msat.0, htlc.incoming_amount_msat.0);
    for part in &receipt.htlcs {
        let recorded = found.htlcs.iter().find(|htlc| htlc.key == part.key).map(amounts);
        if recorded != Some(amounts(part)) {
            let text = |(paid, incoming)| format!("{paid} msat ({incoming} with the fee)");
            return differs(
                &format!("HTLC {}", part.key),
                text(amounts(part)),
                recorded.map_or_else(|| "absent".into(), text),
            );
        }
    }
    let mut numbers = vec![("the invoice amount", journal.terms.amount_msat.0, cluster.terms.amount_msat.0)];
    // A restore that lacked the final receipt waits for the front node's report.
    let is_final =
        journal.state != InvoiceState::Settling && !(is_restored && cluster.state == InvoiceState::Settling);
    if is_final && journal.state != cluster.state {
        let [journal, cluster] =
            [journal, cluster].map(|invoice| format!("{:?}", invoice.state).to_uppercase());
        return differs("the state", journal, cluster);
    }
    if is_final {
        numbers.push(("the received amount", journal.received_msat.0, cluster.received_msat.0));
    }
    // In a restored cluster, a part that the backup lacked can join a decided set.
    if is_final || generation == 0 {
        numbers.push(("the number of parts", receipt.htlcs.len() as u64, found.htlcs.len() as u64));
    }
    let indexes = [
        ("add_index", journal.add_index, cluster.add_index),
        ("decision_index", journal.decision_index, cluster.decision_index),
        ("settle_index", journal.settle_index, cluster.settle_index),
    ];
    numbers.extend(indexes.into_iter().filter(|&(_, journal, cluster)| {
        let is_renumbered = is_restored && (cluster == 0 || journal.max(cluster) > UNRESTORED_INDEX_MAX);
        journal != 0 && !is_renumbered
    }));
    let (name, journal, cluster) = numbers.into_iter().find(|(_, journal, cluster)| journal != cluster)?;
    differs(name, journal.to_string(), cluster.to_string())
}
