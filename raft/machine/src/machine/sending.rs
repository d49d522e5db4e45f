//! Outgoing payments and the budgets that allow them, from feature level 11 on.
//!
//! A payment in flight has exactly one open [`Attempt`]. The next attempt starts in the entry that ends the previous
//! one, so two front nodes never work on one payment hash. The proposing replica proves that an attempt has ended.
//! A finished payment moves to the archive. It counts with [`OutgoingPayment::sent_msat`] and its fee, because a payee can
//! settle some parts and fail the others.
//!
//! * `model`: the records. `command`: the commands.
//! * `payments`: the life of a payment. `budgets`: the limits. `restore`: the reconciliation after a restore.
//! * `exclusive`: the nodes through which only the cluster pays. `isolation`: a hash that several applications send.
//! * `declined`: the sends that have no record.

mod budgets;
mod command;
mod declined;
mod exclusive;
mod isolation;
mod model;
mod payments;
mod restore;

pub use budgets::{BUDGET_NAME_BYTES_MAX, BUDGETS_MAX, Budget, BudgetLimits};
pub use command::{DETAIL_BYTES_MAX, HTLCS_BYTES_MAX, NewPayment, ORDER_BYTES_MAX, SendingCommand};
pub(super) use declined::DeclinedSends;
pub use declined::{DECLINED_MAX, HashPrefix};
pub use model::{
    Attempt, AttemptRequest, AttemptTag, Failure, FailureReason, Outcome, OutgoingPayment, PaymentEnd,
    PaymentOrder, SendingTotals, Success,
};
pub use payments::{ATTEMPTS_MAX, IN_FLIGHT_MAX};

use super::application_data::ApplicationData;
use super::apply::ApplyEffects;
use super::archive::ArchiveTip;
use super::command::Command;
use super::extension::CommandExtension;
use super::front_nodes::FrontNodeView;
use super::level;
use super::ownership::Ownership;
use super::reply::Reply;
use super::restoring::RestoreStatus;
use super::shared::CopyOnWrite;
use super::state::{LogPosition, State};
use crate::types::{LogTimeMs, Msat, NodePubkey, PaymentHash};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

pub(super) type PaymentsByHash = BTreeMap<PaymentHash, CopyOnWrite<OutgoingPayment>>;

/// The snapshot section of outgoing payments.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sending {
    budgets: BTreeMap<u64, Budget>,
    in_flight: PaymentsByHash,
    /// The sequence number of the latest start or end of a payment.
    last_sequence: u64,
    totals: SendingTotals,
    /// Every front node that has had an attempt.
    used_nodes: BTreeSet<NodePubkey>,
    /// The last entry of the backup whose restore was reconciled.
    reconciled: Option<LogPosition>,
    /// The internal payments in flight. They are apart, because the payee may send the same hash over a route. Snapshots store
    /// them in their extension.
    #[serde(skip)]
    pub(super) internal: PaymentsByHash,
    /// The indexes of the payments in flight that their callers have canceled. Snapshots store them in their extension.
    #[serde(skip)]
    pub(super) canceled: BTreeSet<u64>,
}

impl Sending {
    pub(super) fn is_empty(&self) -> bool {
        self.budgets.is_empty()
            && self.last_sequence == 0
            && self.used_nodes.is_empty()
            && self.reconciled.is_none()
    }

    fn payment_in_flight(&self, hash: &PaymentHash) -> Option<&OutgoingPayment> {
        self.in_flight.get(hash).map(Deref::deref)
    }

    fn payments_in_flight(&self) -> impl Iterator<Item = &OutgoingPayment> {
        self.in_flight.values().map(Deref::deref).chain(self.internal_payments())
    }

    pub(super) fn internal_payments(&self) -> impl Iterator<Item = &OutgoingPayment> {
        self.internal.values().map(Deref::deref)
    }
}

/// Applies a [`SendingCommand`]. It cannot change invoices, HTLCs or front nodes.
pub(super) struct SendingHandler<'a> {
    pub(super) level: u16,
    /// Whether internal payments have ever been on. Otherwise `archived_internal` was not looked up.
    pub(super) may_be_internal: bool,
    /// The [`State::payment_sequence`] before this command.
    pub(super) earlier_sequence: u64,
    /// The command's [`CommandExtension::sent_msat`].
    pub(super) sent_msat: Option<Msat>,
    pub(super) time_ms: LogTimeMs,
    pub(super) date_ms: u64,
    pub(super) nodes: FrontNodeView<'a>,
    pub(super) restored: Option<&'a RestoreStatus>,
    pub(super) archived_payment: Option<&'a OutgoingPayment>,
    pub(super) archived_internal: Option<&'a OutgoingPayment>,
    pub(super) owned_payment: Option<&'a OutgoingPayment>,
    pub(super) ownership: &'a mut Ownership,
    pub(super) sending: &'a mut Sending,
    pub(super) exclusive_nodes: &'a mut BTreeSet<NodePubkey>,
    pub(super) declined: &'a mut BTreeMap<u64, DeclinedSends>,
    pub(super) application_data: &'a mut ApplicationData,
    pub(super) archive: &'a mut ArchiveTip,
    pub(super) step: &'a mut ApplyEffects,
}

impl SendingHandler<'_> {
    pub(super) fn execute_sending(&mut self, command: &SendingCommand) -> Reply {
        match command {
            SendingCommand::SetBudget { root_key, name, limits } => self.set_budget(*root_key, name, *limits),
            SendingCommand::Start { payment, follows, attempt } => {
                self.start_payment(payment, *follows, attempt)
            }
            SendingCommand::NoteSeen { hash, tag } => self.note_attempt_seen(hash, *tag),
            SendingCommand::EndAttempt { hash, tag, outcome, next } => {
                self.end_attempt((hash, *tag), outcome, *next)
            }
            SendingCommand::Resolve { hash, tag, outcome } => self.resolve_payment((hash, *tag), outcome),
            SendingCommand::Adopt { payment, node } => self.adopt_payment(payment, *node),
            SendingCommand::Reconcile => self.reconcile_payments(),
            SendingCommand::AdoptForeign { payment, node } => self.adopt_foreign_payment(payment, *node),
            SendingCommand::SetExclusive { node, is_exclusive } => self.set_exclusive(*node, *is_exclusive),
            SendingCommand::NoteDeclined { root_key, hashes } => self.note_declined(*root_key, hashes),
            SendingCommand::Cancel { hash, id } => self.cancel_payment(hash, *id),
        }
    }
}

impl State {
    /// Returns an internal payment that is in flight.
    #[must_use]
    pub fn internal_payment(&self, hash: &PaymentHash) -> Option<&OutgoingPayment> {
        self.sending.internal.get(hash).map(Deref::deref)
    }

    /// Returns the payments in flight with this hash: the one over a route, and the internal one.
    pub fn payments_with_hash(&self, hash: &PaymentHash) -> impl Iterator<Item = &OutgoingPayment> + use<'_> {
        self.payment_in_flight(hash).into_iter().chain(self.internal_payment(hash))
    }

    /// Returns a payment that is in flight over a route. Finished payments are in the archive.
    #[must_use]
    pub fn payment_in_flight(&self, hash: &PaymentHash) -> Option<&OutgoingPayment> {
        self.sending.payment_in_flight(hash)
    }

    /// Returns whether a payment is in flight, and its caller has canceled it.
    #[must_use]
    pub fn is_payment_canceled(&self, payment: &OutgoingPayment) -> bool {
        self.sending.canceled.contains(&payment.index)
    }

    /// Returns the command to propose for the end of an attempt in which the payee received `sent_msat`. Below feature
    /// level 13, the payment counts with its whole amount. `settled_at_ms` is by the node's clock, and matters only after
    /// a restore.
    #[must_use]
    pub fn attempt_end(
        &self,
        end: SendingCommand,
        sent_msat: Option<Msat>,
        settled_at_ms: Option<u64>,
    ) -> Command {
        let is_whole = matches!(&end, SendingCommand::EndAttempt { hash, .. } | SendingCommand::Resolve { hash, .. }
            if self.payment_in_flight(hash).map(|payment| payment.amount_msat) == sent_msat);
        let sent_msat = sent_msat.filter(|_| !is_whole && self.feature_level() >= level::SENT_AMOUNTS);
        let is_recovered = self.needs_payment_reconciliation() && self.feature_level() >= level::LEDGER;
        let settled_at_ms = settled_at_ms.filter(|_| is_recovered);
        let extension = CommandExtension { sent_msat, settled_at_ms, ..CommandExtension::default() };
        Command::Sending(Box::new(end)).with_extension(extension)
    }

    /// Returns the payments that are in flight, ordered by hash, with the internal ones last.
    pub fn payments_in_flight(&self) -> impl ExactSizeIterator<Item = &OutgoingPayment> {
        Vec::from_iter(self.sending.payments_in_flight()).into_iter()
    }

    /// Returns the sequence number of the latest start or end of a payment, or the number to which a restore or an
    /// operator has raised it.
    #[must_use]
    pub fn payment_sequence(&self) -> u64 {
        self.sending.last_sequence.max(self.generation()).max(self.raised.payment_index)
    }

    /// Returns the totals of all outgoing payments.
    #[must_use]
    pub fn sending_totals(&self) -> SendingTotals {
        self.sending.totals
    }

    /// Returns whether the state has a budget or a trace of a payment.
    #[must_use]
    pub fn has_used_sending(&self) -> bool {
        !self.sending.is_empty()
    }

    /// Returns every front node that has had an attempt.
    #[must_use]
    pub fn nodes_used_for_sending(&self) -> &BTreeSet<NodePubkey> {
        &self.sending.used_nodes
    }

    /// Returns the budgets by root key id, including those whose root key is revoked.
    #[must_use]
    pub fn budgets(&self) -> &BTreeMap<u64, Budget> {
        &self.sending.budgets
    }

    /// Returns the amounts and fee limits of a root key's payments in flight.
    #[must_use]
    pub fn reserved_msat(&self, root_key: u64) -> u64 {
        self.sending.reserved_msat(root_key)
    }

    /// Returns a root key's budget, unless the key is revoked.
    #[must_use]
    pub fn active_budget(&self, root_key: u64) -> Option<&Budget> {
        self.sending.active_budget(&self.application_data, root_key)
    }

    /// Returns why a budget or its share of the payments in flight would refuse a new payment, if one would.
    #[must_use]
    pub fn payment_refusal(&self, root_key: u64, amount: Msat, fee_limit: Msat) -> Option<Failure> {
        let budgeted =
            self.sending.check_budget((&self.application_data, self.time_ms()), root_key, amount, fee_limit);
        budgeted.and_then(|_| self.sending.check_capacity(self.feature_level(), root_key)).err()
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

    /// Returns whether the cluster was restored and its outgoing payments are not reconciled yet.
    #[must_use]
    pub fn needs_payment_reconciliation(&self) -> bool {
        self.sending.needs_payment_reconciliation(self.extended.restored.as_ref())
    }
}
