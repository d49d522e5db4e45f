//! Checks a cluster that was restored from a backup against its front nodes and its applications.

use mux_raft::archive::FoundInvoice;
use mux_raft::machine::model::{FinalState, Invoice, InvoiceState};
use mux_raft::machine::restore::RestoreGap;
use mux_raft::types::{CircuitKey, PaymentHash};
use std::collections::{BTreeMap, BTreeSet};

/// JavaScript represents all integers below this exactly.
const NUMBER_LIMIT: u64 = 1 << 53;

/// An invoice as its application knows it.
#[derive(Clone, Debug)]
pub(crate) struct IssuedInvoice {
    pub(crate) amount_msat: u64,
    /// The number of restores before its payment began.
    pub(crate) restores: u32,
    /// Whether this is a hold invoice for which the application saw ACCEPTED and paid out.
    pub(crate) is_paid_out: bool,
}

/// What one subscriber received over all its connections.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subscription {
    /// How often each invoice was reported as settled.
    pub(crate) settled: BTreeMap<PaymentHash, u32>,
    /// The number of restores at the time of the last OUT_OF_RANGE error, and its message.
    pub(crate) refusal: Option<(u32, String)>,
    /// The position after which its latest call began.
    pub(crate) resumed_after: u64,
}

/// What the applications and the operator observed.
#[derive(Debug, Default)]
pub(crate) struct DisasterHistory {
    pub(crate) restores: u32,
    pub(crate) invoices: BTreeMap<PaymentHash, IssuedInvoice>,
    pub(crate) subscriptions: BTreeMap<String, Subscription>,
    /// The payments that any restore listed as announced again.
    pub(crate) announced_again: BTreeSet<PaymentHash>,
    /// Whether any restore reported a gap.
    pub(crate) had_gaps: bool,
    meanings: BTreeMap<(&'static str, u64), BTreeSet<String>>,
}

/// The records at the end of a run.
#[derive(Debug)]
pub(crate) struct FinalRecords {
    /// The amounts that the front nodes received.
    pub(crate) received: BTreeMap<PaymentHash, BTreeMap<CircuitKey, u64>>,
    /// The cluster's invoices.
    pub(crate) books: BTreeMap<PaymentHash, FoundInvoice>,
    /// The gaps that were reported by the restores from which the cluster descends.
    pub(crate) gaps: Vec<RestoreGap>,
}

impl FinalRecords {
    fn received_msat(&self, hash: &PaymentHash) -> u64 {
        self.received.get(hash).map_or(0, |parts| parts.values().sum())
    }

    fn is_in_gap(&self, key: &CircuitKey) -> bool {
        self.gaps.iter().any(|gap| gap.node.is_none_or(|node| node == key.node))
    }

    /// The books have exactly the HTLCs that the front nodes received, but may lack those of a node with a gap.
    fn check_books(&self, problems: &mut Vec<String>) {
        let mut booked = BTreeSet::new();
        for (hash, FoundInvoice { invoice, htlcs, .. }) in &self.books {
            let settled = htlcs.iter().filter(|htlc| htlc.final_state == FinalState::Settled);
            booked.extend(settled.clone().map(|htlc| htlc.key));
            let received: Option<u64> = settled.map(|htlc| self.received.get(hash)?.get(&htlc.key)).sum();
            if received != Some(invoice.received_msat.0) || invoice.state == InvoiceState::Settling {
                problems.push(format!(
                    "books: {hash} is {:?} with {} msat, but the front nodes received {} msat: {htlcs:?}",
                    invoice.state,
                    invoice.received_msat.0,
                    self.received_msat(hash)
                ));
            }
        }
        for (hash, parts) in &self.received {
            if let Some(key) = parts.keys().find(|key| !booked.contains(key) && !self.is_in_gap(key)) {
                let state = self.books.get(hash).map(|found| found.invoice.state);
                problems
                    .push(format!("books: {hash} ({state:?}) lacks {key}, which was received outside a gap"));
            }
        }
    }
}

impl DisasterHistory {
    /// Records what an index or sequence number stood for. 0 means that there is no number.
    pub(crate) fn note_number(&mut self, name: &'static str, number: u64, meaning: &impl ToString) {
        if number != 0 {
            self.meanings.entry((name, number)).or_default().insert(meaning.to_string());
        }
    }

    pub(crate) fn note_indexes(&mut self, invoice: &Invoice) {
        self.note_number("add_index", invoice.add_index, &invoice.hash);
        self.note_number("decision_index", invoice.decision_index, &invoice.hash);
        self.note_number("settle_index", invoice.settle_index, &invoice.hash);
    }

    /// Returns the violations. Each starts with the name of its check.
    pub(crate) fn check(&self, records: &FinalRecords) -> Vec<String> {
        let mut problems = Vec::new();
        records.check_books(&mut problems);
        for (hash, IssuedInvoice { amount_msat, is_paid_out, .. }) in &self.invoices {
            let received = records.received_msat(hash);
            if received > *amount_msat {
                problems
                    .push(format!("paid twice: {hash} is for {amount_msat} msat, and received {received}"));
            } else if *is_paid_out && received < *amount_msat {
                problems.push(format!(
                    "hold invoice: {hash} was ACCEPTED, but only {received} of {amount_msat} msat were collected"
                ));
            }
        }
        for (name, subscription) in &self.subscriptions {
            let problem = self.check_subscription(subscription, records).err();
            problems.extend(problem.map(|problem| format!("subscriber: the {name} {problem}")));
        }
        for ((name, number), meanings) in &self.meanings {
            if meanings.len() > 1 || *number >= NUMBER_LIMIT {
                problems.push(format!("numbers: {name} {number} was used for {meanings:?}"));
            }
        }
        problems
    }

    fn check_subscription(&self, subscription: &Subscription, records: &FinalRecords) -> Result<(), String> {
        for (hash, invoice) in &self.invoices {
            // An error excuses only the payments that began before that restore.
            let is_warned =
                subscription.refusal.as_ref().is_some_and(|(restores, _)| *restores > invoice.restores);
            match subscription.settled.get(hash) {
                None if records.received_msat(hash) >= invoice.amount_msat && !is_warned => {
                    return Err(format!("missed the payment of {hash} without an error"));
                }
                Some(times @ 2..) if !self.had_gaps && !self.announced_again.contains(hash) => {
                    return Err(format!("received {hash} {times} times, but no restore listed it"));
                }
                _ => {}
            }
        }
        match &subscription.refusal {
            Some((_, error)) if !self.had_gaps => {
                Err(format!("could not resume although there is no gap: {error}"))
            }
            _ => Ok(()),
        }
    }
}
