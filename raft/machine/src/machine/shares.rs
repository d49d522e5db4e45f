//! Keeps one application from using up what the others need, from feature level 13 on.
//!
//! An application may hold at most three times as much of a shared resource as is still free. Alone, it gets three
//! quarters, and the rest stays free for the others. Below that, no limit applies.

use super::application_data::DELETED_MAX;
use super::command::{CancelScope, Command, RequestId};
use super::level;
use super::model::{Event, EventKind, Invoice, InvoiceState};
use super::offers::OfferCommand;
use super::receiving::invoices::{cancel_without_effect, check_open_limit};
use super::receiving::settle::settle_without_effect;
use super::reply::{Rejection, Reply, SettleReply};
use super::requests::RequestHolder;
use super::sending::DeclinedSends;
use super::state::State;
use crate::types::{ApplicationId, LogTimeMs, PaymentHash};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The number of open invoices that the applications share. Each takes about 24 bytes of memory.
const OPEN_INVOICES_SHARED: u64 = 4_000_000;

/// The number of tombstones that the applications share. Each is a whole record in memory.
const TOMBSTONES_SHARED: u64 = 100_000;

/// Returns whether an application that holds `own` units of a resource may take another, if all users together hold
/// `used` units of `capacity`. A small amount is always allowed, because other credentials have no share.
#[must_use]
pub fn is_within_share(own: u64, used: u64, capacity: u64) -> bool {
    own < capacity.saturating_sub(used).saturating_mul(3).max(capacity / 64)
}

/// The snapshot section of the applications' shares.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Shares {
    /// The holder of each remembered request, unless it is the default.
    pub(super) requests: BTreeMap<RequestId, RequestHolder>,
    /// The number of invoices that each application has deleted, and that are not pruned yet.
    deleted: BTreeMap<ApplicationId, u64>,
    /// When each owner last used an invoice or started a payment.
    active_at_ms: BTreeMap<Option<ApplicationId>, LogTimeMs>,
    /// The sends that have no record, by the root key of their budget.
    pub(super) declined: BTreeMap<u64, DeclinedSends>,
}

impl Shares {
    /// Counts an invoice as deleted (1) or as pruned (-1).
    pub(super) fn count_deleted(&mut self, owner: Option<ApplicationId>, by: i64) {
        let Some(owner) = owner else { return };
        match self.deleted_by(owner).saturating_add_signed(by) {
            0 => self.deleted.remove(&owner),
            count => self.deleted.insert(owner, count),
        };
    }

    fn deleted_by(&self, owner: ApplicationId) -> u64 {
        self.deleted.get(&owner).copied().unwrap_or(0)
    }
}

impl Command {
    /// Returns the hash of the invoice that a client's command adds or changes.
    #[must_use]
    pub fn invoice_hash(&self) -> Option<PaymentHash> {
        match self.base() {
            Self::AddInvoice(new) | Self::AddInvoiceWithPreimage(new, _) => Some(new.hash),
            Self::SettleInvoice { hash, .. }
            | Self::CancelInvoice { hash, .. }
            | Self::DeleteInvoice { hash } => Some(*hash),
            _ => None,
        }
    }
}

impl State {
    /// Rejects a command that would exceed an application's share. `invoice` is the one that the command names.
    pub(super) fn check_share(&self, command: &Command, invoice: Option<&Invoice>) -> Result<(), Rejection> {
        if self.feature_level() < level::SHARES {
            return Ok(());
        }
        let (own, used, capacity, what) = match (command, invoice) {
            (Command::AddInvoice(new) | Command::AddInvoiceWithPreimage(new, _), None) => {
                let owner = new.terms.owner(&new.secret).and_then(|id| self.application(id));
                // An operator's limit replaces the share.
                let Some(owner) = owner.filter(|one| one.settings.open_invoices_max.is_none()) else {
                    return Ok(());
                };
                let in_memory = self.index.counts.get(&InvoiceState::Open).copied().unwrap_or(0);
                let used = self.unpaid.resting_count().saturating_add(in_memory);
                let what =
                    "open invoices: cancel some, let them expire, or ask an operator to set a higher limit";
                (self.open_stored_invoices(owner.id), used, OPEN_INVOICES_SHARED, what)
            }
            (Command::CancelInvoice { scope: CancelScope::Unseen { terms, secret }, .. }, None) => {
                let Some(owner) = terms.owner(secret) else { return Ok(()) };
                let what = "canceled stateless invoices, so this one stays payable: retry when some have expired, \
                            and use stored invoices for those that you cancel";
                (
                    self.index.owned.tombstones(owner),
                    count(self.index.tombstones.len()),
                    TOMBSTONES_SHARED,
                    what,
                )
            }
            (Command::DeleteInvoice { hash }, Some(invoice)) if !self.is_deleted(hash) => {
                let Some(owner) = invoice.owner() else { return Ok(()) };
                let what = "deleted invoices: ask an operator to set a retention period, which removes them";
                (
                    self.shares.deleted_by(owner),
                    count(self.application_data.deleted.len()),
                    count(DELETED_MAX),
                    what,
                )
            }
            _ => return Ok(()),
        };
        if is_within_share(own, used, capacity) {
            return Ok(());
        }
        Err(Rejection::LimitReached(format!("the application has reached its share of {own} {what}")))
    }

    /// Releases the deletions of the tombstones that are about to be pruned. They never reach the archive.
    pub(super) fn release_deleted_tombstones(&mut self) {
        if self.feature_level() < level::SHARES {
            return;
        }
        for (_, hash) in self.index.tombstones.iter().take_while(|(end_ms, _)| *end_ms <= self.core.time_ms) {
            if self.application_data.deleted.remove(hash) {
                self.shares.count_deleted(self.core.invoice(hash).and_then(Invoice::owner), -1);
            }
        }
    }

    /// Records who was active in the entry that executed `command` and emitted `events`.
    pub(super) fn note_activity(&mut self, command: &Command, events: &[Event]) {
        if self.feature_level() < level::SHARES {
            return;
        }
        let caused = events.iter().filter(|event| event.kind != EventKind::Expired);
        let receivers = caused.map(|event| self.ownership.events.get(&event.sequence).copied());
        let sender = match command {
            Command::Sending(command) => command.new_payment().map(|payment| payment.owner()),
            _ => None,
        };
        self.shares.active_at_ms.extend(receivers.chain(sender).map(|owner| (owner, self.core.time_ms)));
    }

    /// Returns whether anyone except this application has used an invoice or started a payment in the last `period_ms`.
    #[must_use]
    pub fn is_used_by_others(&self, application: ApplicationId, period_ms: LogTimeMs) -> bool {
        let since_ms = self.core.time_ms.saturating_sub(period_ms);
        self.shares
            .active_at_ms
            .iter()
            .any(|(owner, at_ms)| *owner != Some(application) && *at_ms >= since_ms)
    }

    /// Returns the reply to a command that would change nothing, so that it needs no Raft log entry. `None` means that
    /// the command must be proposed. `invoice` is the one that the command names, from memory or the archive.
    #[must_use]
    pub fn reply_without_effect(
        &self,
        command: &Command,
        request: Option<RequestId>,
        invoice: Option<&Invoice>,
    ) -> Option<Reply> {
        if let Some((_, reply)) = request.and_then(|id| self.core.requests.get(&id)) {
            return Some(reply.clone());
        }
        let command = command.base();
        let reply = match command {
            Command::AddInvoice(new) | Command::AddInvoiceWithPreimage(new, _) => {
                if invoice.is_some() || self.is_deleted(&new.hash) {
                    return Some(Reply::Rejected(Rejection::InvoiceExists(new.hash)));
                }
                let owner = new.terms.owner(&new.secret).and_then(|id| self.application(id));
                let checked = owner.map(|owner| check_open_limit(owner, self.open_stored_invoices(owner.id)));
                checked.and_then(Result::err).map(Reply::Rejected)
            }
            Command::SettleInvoice { hash, set_id, preimage, .. } => {
                let is_pending = self.core.invoice(hash).is_some_and(|held| {
                    held.set.as_ref().is_some_and(|set| set.settle_intent) && !self.sets().is_gate_open(held)
                });
                let pending = is_pending.then_some(Reply::Settle(SettleReply::GateClosed));
                settle_without_effect(invoice?, *set_id, preimage.as_ref()).or(pending)
            }
            // The invoice that has the hash may give way: see `squatters`.
            Command::CancelInvoice { scope: CancelScope::Unseen { terms, secret }, .. }
                if self.feature_level() >= level::SQUATTERS
                    && invoice.is_some_and(|one| one.gives_way_to(terms, secret)) =>
            {
                None
            }
            Command::CancelInvoice { hash, .. } if self.is_deleted(hash) => {
                Some(Reply::Rejected(Rejection::UnknownInvoice(*hash)))
            }
            Command::CancelInvoice { hash, scope } => {
                cancel_without_effect(self.sets(), *hash, scope, invoice)
            }
            Command::DeleteInvoice { .. } => match invoice?.state {
                InvoiceState::Canceled | InvoiceState::Expired => None,
                state => Some(Reply::Rejected(Rejection::WrongState(state))),
            },
            _ => match command.to_offer_command() {
                Some(OfferCommand::SetDisabled { id, disabled }) => {
                    (self.offer(&id)?.is_disabled == disabled).then_some(Reply::Done)
                }
                Some(OfferCommand::Put(record)) => self.offers.reply_without_effect(&record, self.date_ms()),
                None => None,
            },
        };
        reply.or_else(|| self.check_share(command, invoice).err().map(Reply::Rejected))
    }
}

fn count(length: usize) -> u64 {
    u64::try_from(length).unwrap_or(u64::MAX)
}

#[cfg(test)]
#[allow(clippy::arithmetic_side_effects, reason = "these are tests")]
mod tests {
    use super::*;

    #[test]
    fn each_greedy_application_leaves_a_quarter_of_the_remaining_capacity() {
        let mut used = 0;
        let taken = [(); 3].map(|()| {
            let own = (0..).find(|own| !is_within_share(*own, used + own, 6_400)).unwrap();
            used += own;
            own
        });
        assert_eq!(taken, [4_800, 1_200, 300]);
        assert!(is_within_share(99, 9_000, 6_400) && !is_within_share(100, 9_000, 6_400));
    }
}
