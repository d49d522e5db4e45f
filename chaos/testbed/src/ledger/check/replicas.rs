//! Rules that check the replicas' state and compare the replicas with each other.

use super::CheckContext;
use std::collections::{BTreeMap, BTreeSet};

/// Checks that replicas observed at the same applied index have the same state hash, and that there is an index at
/// which all were observed.
pub(super) fn state_hashes_agree(cx: &mut CheckContext<'_>) {
    let mut by_index: BTreeMap<u64, Vec<(&str, &[u8])>> = BTreeMap::new();
    for replica in &cx.view.replicas {
        for (index, hash) in &replica.state_hashes {
            by_index.entry(*index).or_default().push((&replica.name, hash));
        }
    }
    for (index, seen) in &by_index {
        let distinct: BTreeSet<_> = seen.iter().map(|(_, hash)| hash).collect();
        if distinct.len() > 1 {
            let seen: Vec<_> =
                seen.iter().map(|(name, hash)| format!("{name} {}", hex::encode(hash))).collect();
            cx.report("state_hashes_differ", format!("index {index}: {}", seen.join(", ")));
        }
    }
    let replicas = cx.view.replicas.len();
    if replicas > 1 && !by_index.values().any(|seen| seen.len() == replicas) {
        let tips: Vec<_> = cx
            .view
            .replicas
            .iter()
            .map(|replica| format!("{} at {:?}", replica.name, replica.state_hashes.keys().last()))
            .collect();
        cx.report("state_hashes_not_comparable", tips.join(", "));
    }
}

/// Checks that a linearizable read on every replica finds every acknowledged invoice.
pub(super) fn acknowledged_invoices_are_there(cx: &mut CheckContext<'_>) {
    let acknowledged = cx.hashes_of(|payment| payment.stored);
    for replica in &cx.view.replicas {
        for hash in &acknowledged {
            if let Some(reason) = replica.unread.get(hash) {
                cx.report("invoice_not_readable", format!("{}: {hash}: {reason}", replica.name));
            } else if !replica.invoices.contains_key(hash) {
                cx.report("acknowledged_invoice_lost", format!("{}: {hash}", replica.name));
            }
        }
    }
}

/// Checks that no replica returns the preimage of an undecided invoice.
pub(super) fn preimages_are_shown_when_decided(cx: &mut CheckContext<'_>) {
    for replica in &cx.view.replicas {
        for (hash, invoice) in replica.invoices.iter().filter(|(_, invoice)| invoice.shows_too_early()) {
            let evidence = format!("{}: {hash} is {:?}", replica.name, invoice.state);
            cx.report("preimage_shown_undecided", evidence);
        }
    }
}

/// Checks that all replicas return the same data for every invoice.
pub(super) fn invoices_agree(cx: &mut CheckContext<'_>) {
    let Some((first, others)) = cx.view.replicas.split_first() else { return };
    for other in others {
        for (hash, invoice) in &first.invoices {
            if let Some(theirs) = other.invoices.get(hash)
                && theirs != invoice
            {
                let evidence = format!("{hash}: {} {invoice:?}, {} {theirs:?}", first.name, other.name);
                cx.report("replicas_disagree", evidence);
            }
        }
    }
}
