//! Bounds what one application uses of the invoices that all share.

use crate::machine::applications::requests::RequestHolder;
use crate::machine::applications::shares::is_within_share;
use crate::machine::command::Command;
use crate::machine::model::reply::{Reason, Rejection};
use crate::machine::model::{Event, EventKind, Invoice, InvoiceState};
use crate::machine::receiving::{CancelScope, DELETED_MAX};
use crate::machine::state::State;
use crate::types::{ApplicationId, LogTimeMs};

/// The number of open invoices that the applications share. Each takes about 24 bytes of memory.
const OPEN_INVOICES_SHARED: u64 = 4_000_000;

/// The number of tombstones that the applications share. Each is a whole record in memory.
const TOMBSTONES_SHARED: u64 = 100_000;

impl State {
    /// Rejects a command that would exceed an application's share. `invoice` is the one that the command names.
    pub(crate) fn check_share(&self, command: &Command, invoice: Option<&Invoice>) -> Result<(), Rejection> {
        if !self.rules.shares {
            return Ok(());
        }
        let (own, used, capacity, why): (_, _, _, fn(u64) -> Reason) = match (command, invoice) {
            (Command::AddInvoice(new) | Command::AddInvoiceWithPreimage(new, _), None) => {
                let owner = new.terms.owner(&new.secret).and_then(|id| self.applications.application(id));
                // An operator's limit replaces the share.
                let Some(owner) = owner.filter(|one| one.settings.open_invoices_max.is_none()) else {
                    return Ok(());
                };
                let in_memory = self.receiving.index.counts.get(&InvoiceState::Open).copied().unwrap_or(0);
                let used = self.books.resting_count().saturating_add(in_memory);
                (self.open_stored_invoices(owner.id), used, OPEN_INVOICES_SHARED, Reason::OpenInvoicesShare)
            }
            (Command::CancelInvoice { scope: CancelScope::Unseen { terms, secret }, .. }, None) => {
                let Some(owner) = terms.owner(secret) else { return Ok(()) };
                (
                    self.receiving.index.owned.tombstones(owner),
                    count(self.receiving.index.tombstones.len()),
                    TOMBSTONES_SHARED,
                    Reason::TombstonesShare,
                )
            }
            (Command::DeleteInvoice { hash }, Some(invoice)) if !self.receiving.is_deleted(hash) => {
                let Some(owner) = invoice.owner() else { return Ok(()) };
                (
                    self.applications.shares.deleted_by(owner),
                    count(self.receiving.deleted.len()),
                    count(DELETED_MAX),
                    Reason::DeletedShare,
                )
            }
            _ => return Ok(()),
        };
        if is_within_share(own, used, capacity) {
            return Ok(());
        }
        Err(Rejection::LimitReached(why(own)))
    }

    /// Releases the deletions of the tombstones that are about to be pruned. They never reach the archive.
    pub(crate) fn release_deleted_tombstones(&mut self) {
        if !self.rules.shares {
            return;
        }
        for (_, hash) in
            self.receiving.index.tombstones.iter().take_while(|(end_ms, _)| *end_ms <= self.now.time_ms)
        {
            if self.receiving.deleted.remove(hash) {
                self.applications
                    .shares
                    .count_deleted(self.receiving.invoice(hash).and_then(Invoice::owner), -1);
            }
        }
    }

    /// Records who was active in the entry that executed `command` and emitted `events`.
    pub(crate) fn note_activity(&mut self, command: &Command, events: &[Event]) {
        if !self.rules.shares {
            return;
        }
        let caused = events.iter().filter(|event| event.kind != EventKind::Expired);
        let receivers = caused.map(|event| self.applications.ownership.events.get(&event.sequence).copied());
        let sender = match command {
            Command::Sending(command) => command.new_payment().map(|payment| payment.owner()),
            _ => None,
        };
        self.applications
            .shares
            .active_at_ms
            .extend(receivers.chain(sender).map(|owner| (owner, self.now.time_ms)));
    }

    /// Returns whether anyone except this application has used an invoice or started a payment in the last `period_ms`.
    #[must_use]
    pub fn is_used_by_others(&self, application: ApplicationId, period_ms: LogTimeMs) -> bool {
        let since_ms = self.now.time_ms.saturating_sub(period_ms);
        self.applications
            .shares
            .active_at_ms
            .iter()
            .any(|(owner, at_ms)| *owner != Some(application) && *at_ms >= since_ms)
    }

    pub(crate) fn request_holder(&self, command: &Command) -> RequestHolder {
        match command {
            _ if !self.rules.shares => RequestHolder::Cluster,
            Command::AddInvoice(new) | Command::AddInvoiceWithPreimage(new, _) => {
                new.terms.owner(&new.secret).map_or(RequestHolder::Cluster, RequestHolder::Application)
            }
            _ => RequestHolder::Calls,
        }
    }
}

fn count(length: usize) -> u64 {
    u64::try_from(length).unwrap_or(u64::MAX)
}
