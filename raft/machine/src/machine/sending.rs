//! Outgoing payments and the budgets that allow them.
//!
//! A payment in flight has exactly one open [`Attempt`]. The next attempt starts in the entry that ends the previous
//! one, so two front nodes never work on one payment hash. The proposing replica proves that an attempt has ended.
//! A finished payment moves to the archive. It counts with [`OutgoingPayment::sent_msat`] and its fee, because a payee can
//! settle some parts and fail the others.
//!
//! * `command`: the commands. `invariants`: what holds for the records, which are in `model::payment`.
//! * `payments`: the life of a payment. `budgets`: the limits. `reconciliation`: the reconciliation after a restore.
//! * `exclusive`: the nodes through which only the cluster pays. `isolation`: a hash that several applications send.
//! * `declined`: the sends that have no record.

mod budgets;
mod command;
mod declined;
mod exclusive;
mod invariants;
mod isolation;
mod payments;
mod reconciliation;

pub use super::model::payment::{
    Attempt, AttemptRequest, AttemptTag, BudgetLimits, Cause, Failure, FailureReason, Outcome,
    OutgoingPayment, PaymentEnd, PaymentOrder, SendingTotals, Success,
};
pub use budgets::{BUDGET_NAME_BYTES_MAX, BUDGETS_MAX, Budget};
pub use command::{DETAIL_BYTES_MAX, HTLCS_BYTES_MAX, NewPayment, ORDER_BYTES_MAX, SendingCommand};
pub use declined::{DECLINED_MAX, HashPrefix};
pub use payments::{ATTEMPTS_MAX, IN_FLIGHT_MAX};

use super::applications::Applications;
use super::cluster::Cluster;
use super::model::reply::Reply;
use super::model::{CopyOnWrite, LoadedRecords, LogPosition, Now, PayDetails, PendingRecord};
use super::restore::status::RestoreStatus;
use crate::machine::level::Rules;
use crate::types::{Msat, NodePubkey, PaymentHash};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Deref;

pub(crate) type PaymentsByHash = BTreeMap<PaymentHash, CopyOnWrite<OutgoingPayment>>;

/// The data of this topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sending {
    pub(crate) budgets: BTreeMap<u64, Budget>,
    pub(crate) in_flight: PaymentsByHash,
    /// The internal payments in flight. They are apart, because the payee may send the same hash over a route.
    pub(crate) internal: PaymentsByHash,
    /// The indexes of the payments in flight that their callers have canceled.
    pub(crate) canceled: BTreeSet<u64>,
    /// The latest sends that have no record, oldest first, by the root key of their budget.
    pub(crate) declined: BTreeMap<u64, VecDeque<HashPrefix>>,
    /// The sequence number of the latest start or end of a payment.
    pub(crate) last_sequence: u64,
    /// The number to which an operator has raised that sequence.
    pub(crate) raised_index: u64,
    pub(crate) totals: SendingTotals,
    /// Every front node that has had an attempt.
    pub(crate) used_nodes: BTreeSet<NodePubkey>,
    /// The front nodes through which only the cluster pays.
    pub(crate) exclusive_nodes: BTreeSet<NodePubkey>,
    /// The last entry of the backup whose restore was reconciled.
    pub(crate) reconciled: Option<LogPosition>,
}

impl Sending {
    pub(crate) fn internal_payments(&self) -> impl Iterator<Item = &OutgoingPayment> {
        self.internal.values().map(Deref::deref)
    }

    /// Returns an internal payment that is in flight.
    #[must_use]
    pub fn internal_payment(&self, hash: &PaymentHash) -> Option<&OutgoingPayment> {
        self.internal.get(hash).map(Deref::deref)
    }

    /// Returns the payments in flight with this hash: the one over a route, and the internal one.
    pub fn payments_with_hash(&self, hash: &PaymentHash) -> impl Iterator<Item = &OutgoingPayment> + use<'_> {
        self.payment_in_flight(hash).into_iter().chain(self.internal_payment(hash))
    }

    /// Returns a payment that is in flight over a route. Finished payments are in the archive.
    #[must_use]
    pub fn payment_in_flight(&self, hash: &PaymentHash) -> Option<&OutgoingPayment> {
        self.in_flight.get(hash).map(Deref::deref)
    }

    /// Returns the payment in flight that the idempotency key with this id has started.
    #[must_use]
    pub fn keyed_payment(&self, id: &[u8; 32]) -> Option<&OutgoingPayment> {
        self.all_in_flight().find(|payment| payment.has_key(id))
    }

    /// Returns whether a payment is in flight, and its caller has canceled it.
    #[must_use]
    pub fn is_payment_canceled(&self, payment: &OutgoingPayment) -> bool {
        self.canceled.contains(&payment.index)
    }

    /// Returns the payments that are in flight, ordered by hash, with the internal ones last.
    pub fn payments_in_flight(&self) -> impl ExactSizeIterator<Item = &OutgoingPayment> {
        Vec::from_iter(self.all_in_flight()).into_iter()
    }

    /// Returns the totals of all outgoing payments.
    #[must_use]
    pub fn sending_totals(&self) -> SendingTotals {
        self.totals
    }

    /// Returns whether the state has a budget or a trace of a payment.
    #[must_use]
    pub fn has_used_sending(&self) -> bool {
        !self.budgets.is_empty()
            || self.last_sequence != 0
            || !self.used_nodes.is_empty()
            || self.reconciled.is_some()
    }

    /// Returns every front node that has had an attempt.
    #[must_use]
    pub fn nodes_used_for_sending(&self) -> &BTreeSet<NodePubkey> {
        &self.used_nodes
    }

    /// Returns the budgets by root key id, including those whose root key is revoked.
    #[must_use]
    pub fn budgets(&self) -> &BTreeMap<u64, Budget> {
        &self.budgets
    }

    /// Returns whether an operator has declared that only the cluster pays through this front node.
    #[must_use]
    pub fn is_exclusive(&self, node: &NodePubkey) -> bool {
        self.exclusive_nodes.contains(node)
    }

    /// Returns the number of open attempts at a front node.
    #[must_use]
    pub fn open_attempts_at(&self, node: &NodePubkey) -> usize {
        let attempts = self.payments_in_flight().filter_map(OutgoingPayment::open_attempt);
        attempts.filter(|attempt| attempt.request.is_at(node)).count()
    }

    fn all_in_flight(&self) -> impl Iterator<Item = &OutgoingPayment> {
        self.in_flight.values().map(Deref::deref).chain(self.internal_payments())
    }
}

/// Applies a [`SendingCommand`]. It cannot change invoices, HTLCs or front nodes.
pub(crate) struct SendingHandler<'a> {
    pub(crate) rules: &'a Rules,
    pub(crate) now: Now,
    /// Whether internal payments have ever been on. Otherwise the archived one was not looked up.
    pub(crate) may_be_internal: bool,
    /// The sequence number of payments before this command.
    pub(crate) earlier_sequence: u64,
    /// What the payee received, if the command ends a payment with less than its amount.
    pub(crate) sent_msat: Option<Msat>,
    /// What a call of `Pay` adds, if the command starts its payment.
    pub(crate) details: PayDetails,
    pub(crate) date_ms: u64,
    pub(crate) cluster: &'a Cluster,
    pub(crate) restored: Option<&'a RestoreStatus>,
    pub(crate) loaded: &'a LoadedRecords,
    pub(crate) applications: &'a mut Applications,
    pub(crate) sending: &'a mut Sending,
    pub(crate) archived: &'a mut Vec<PendingRecord>,
}

impl SendingHandler<'_> {
    pub(crate) fn execute_sending(&mut self, command: &SendingCommand) -> Reply {
        match command {
            SendingCommand::SetBudget { root_key, name, limits } => self.set_budget(*root_key, name, *limits),
            SendingCommand::Start { payment, follows, attempt } => {
                self.start_payment(payment, *follows, attempt)
            }
            SendingCommand::NoteSeen { hash, tag } => self.note_attempt_seen(hash, *tag),
            SendingCommand::EndAttempt { hash, tag, outcome, next } => {
                self.end_attempt(hash, *tag, outcome, *next)
            }
            SendingCommand::Resolve { hash, tag, outcome } => self.resolve_payment(hash, *tag, outcome),
            SendingCommand::Adopt { payment, node } => self.adopt_payment(payment, *node),
            SendingCommand::Reconcile => self.reconcile_payments(),
            SendingCommand::AdoptForeign { payment, node } => self.adopt_foreign_payment(payment, *node),
            SendingCommand::SetExclusive { node, is_exclusive } => self.set_exclusive(*node, *is_exclusive),
            SendingCommand::NoteDeclined { root_key, hashes } => self.note_declined(*root_key, hashes),
            SendingCommand::Cancel { hash, id } => self.cancel_payment(hash, *id),
        }
    }
}
