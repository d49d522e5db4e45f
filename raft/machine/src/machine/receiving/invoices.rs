//! Invoice creation and cancellation.
//!
//! A payment hash can be used only once. A stateless invoice is created by its first HTLC. Canceling it before then
//! leaves a *tombstone*, a CANCELED record without an `add_index`, so that no later HTLC can pay it.

use super::command::{CancelScope, NewInvoice, ProposedHtlc};
use super::sets::SetFailure;
use super::{ReceivingHandler, SetView};
use crate::machine::applications::Application;
use crate::machine::model::reply::{Reason, Rejection, Reply, invalid};
use crate::machine::model::{DetailsCause, EventKind, Invoice, InvoiceKind, InvoiceState, InvoiceTerms};
use crate::mutant::{Mutant, planted};
use crate::types::{Msat, PaymentHash, PaymentSecret, Preimage, Scope, SetId};

/// The maximum number of deleted invoices whose records are still stored. Use the retention period to remove invoices
/// in bulk.
pub const DELETED_MAX: usize = 100_000;

impl ReceivingHandler<'_> {
    /// Stores a new invoice. `preimage` is a caller-supplied preimage with which the cluster settles the invoice.
    pub(crate) fn add_invoice(&mut self, new: &NewInvoice, preimage: Option<&Preimage>) -> Reply {
        if self.known_invoice(&new.hash).is_some() || self.receiving.provisional.contains(&new.hash) {
            return Reply::Rejected(Rejection::InvoiceExists(new.hash));
        }
        if new.terms.kind == InvoiceKind::Stateless {
            return invalid(Reason::StatelessNotStored);
        }
        if preimage.is_some() && new.terms.kind != InvoiceKind::Hold {
            return invalid(Reason::HasOwnPreimage);
        }
        if self.now.time_ms >= new.terms.expires_at_ms {
            return invalid(Reason::AlreadyExpired);
        }
        if let Err(rejection) = self.check_owner(new, 1) {
            return Reply::Rejected(rejection);
        }
        self.step.added.push(new.hash);
        Reply::InvoiceAdded { add_index: self.store(new.clone(), preimage.cloned()) }
    }

    /// Inserts an invoice, and returns its `add_index`.
    pub(super) fn store(&mut self, new: NewInvoice, preimage: Option<Preimage>) -> u64 {
        let NewInvoice { hash, secret, terms, payment_request, description, description_hash } = new;
        let blank = self.blank_invoice(hash, secret, terms);
        self.number_and_insert(Invoice { payment_request, description, description_hash, preimage, ..blank })
    }

    /// Checks that the invoice's owner, if it has one, exists and is below its limit if each open invoice counts `weight` times.
    pub(super) fn check_owner(&self, new: &NewInvoice, weight: u64) -> Result<(), Rejection> {
        let Some(owner) = new.terms.owner(&new.secret) else { return Ok(()) };
        check_open_limit(
            self.applications.active(owner)?,
            self.applications
                .ownership
                .open_stored(&self.receiving.index.owned, owner)
                .saturating_mul(weight),
        )
    }

    /// Creates the record of a stateless invoice, or of a hold invoice that a restore lost, from its first HTLC.
    pub(super) fn create_from_htlc(&mut self, proposed: &ProposedHtlc) {
        let invoice = self.blank_invoice(proposed.hash, proposed.secret.clone(), proposed.terms);
        self.number_and_insert(invoice);
    }

    fn number_and_insert(&mut self, mut invoice: Invoice) -> u64 {
        let (hash, add_index) = (invoice.hash, self.receiving.last_add_index.saturating_add(1));
        self.receiving.last_add_index = add_index;
        invoice.add_index = add_index;
        self.edit().insert_invoice(invoice);
        self.emit(hash, EventKind::Added);
        add_index
    }

    fn blank_invoice(&self, hash: PaymentHash, secret: PaymentSecret, terms: InvoiceTerms) -> Invoice {
        Invoice {
            hash,
            secret,
            terms,
            state: InvoiceState::Open,
            payment_request: String::new(),
            offer_payment: None,
            description: String::new(),
            description_hash: None,
            add_index: 0,
            decision_index: 0,
            settle_index: 0,
            created_at_ms: self.now.time_ms,
            decided_at_ms: 0,
            finalized_at_ms: 0,
            attempt: 0,
            set: None,
            received_msat: Msat::ZERO,
            preimage: None,
            annotation: None,
        }
    }

    pub(crate) fn cancel_invoice(&mut self, hash: PaymentHash, scope: &CancelScope) -> Reply {
        if let Some(reply) = cancel_without_effect(self.sets(), hash, scope, self.known_invoice(&hash)) {
            return reply;
        }
        match scope {
            CancelScope::Set(_) => self.fail_set(hash, SetFailure::Details(DetailsCause::Canceled)),
            CancelScope::Unseen { terms, secret } if self.known_invoice(&hash).is_none() => {
                self.insert_tombstone(hash, *terms, secret);
            }
            CancelScope::Invoice | CancelScope::Unseen { .. } => self.cancel_undecided(hash),
        }
        Reply::Done
    }

    /// Returns whether the invoice with this hash gives way to a stateless one with these terms: see `squatters`.
    pub(crate) fn may_displace(
        &self,
        hash: &PaymentHash,
        terms: &InvoiceTerms,
        secret: &PaymentSecret,
    ) -> bool {
        self.known_invoice(hash).is_some_and(|invoice| invoice.gives_way_to(terms, secret))
            && self.now.time_ms < terms.expires_at_ms
            // These invoices are as good as accepted.
            && !(self.receiving.internal.is_reserved(hash) || self.is_protected(hash) || self.awaits_hold_parts(hash))
            && !self.restore.awaits_fenced_settle(self.cluster, *hash)
    }

    fn cancel_undecided(&mut self, hash: PaymentHash) {
        let time_ms = self.now.time_ms;
        if self.receiving.invoice(&hash).is_some_and(|invoice| invoice.set.is_some()) {
            return self.fail_set(hash, SetFailure::Canceled);
        }
        self.edit().change_invoice(&hash, |invoice| {
            invoice.state = InvoiceState::Canceled;
            invoice.finalized_at_ms = time_ms;
        });
        self.emit(hash, EventKind::Canceled);
    }

    /// Stores a tombstone for a stateless invoice that has received no HTLC.
    fn insert_tombstone(&mut self, hash: PaymentHash, terms: InvoiceTerms, secret: &PaymentSecret) {
        let mut invoice = self.blank_invoice(hash, secret.clone(), terms);
        invoice.state = InvoiceState::Canceled;
        invoice.finalized_at_ms = self.now.time_ms;
        self.edit().insert_invoice(invoice);
        self.emit(hash, EventKind::Canceled);
    }

    /// Hides a canceled or expired invoice. Its record remains until the retention period has passed.
    pub(crate) fn delete_invoice(&mut self, hash: PaymentHash) -> Reply {
        let Some((state, owner)) = self.known_invoice(&hash).map(|invoice| (invoice.state, invoice.owner()))
        else {
            return Reply::Rejected(Rejection::UnknownInvoice(hash));
        };
        if !matches!(state, InvoiceState::Canceled | InvoiceState::Expired) {
            return Reply::Rejected(Rejection::WrongState(state));
        }
        if self.receiving.deleted.len() >= DELETED_MAX {
            return invalid(Reason::TooManyDeleted(DELETED_MAX));
        }
        if self.receiving.deleted.insert(hash) && self.rules.shares {
            self.applications.shares.count_deleted(owner, 1);
        }
        Reply::Done
    }
}

/// Checks the operator's limit for an application that has `open` stored invoices.
pub(crate) fn check_open_limit(owner: &Application, open: u64) -> Result<(), Rejection> {
    match owner.settings.open_invoices_max {
        Some(most) if open >= most => Err(Rejection::LimitReached(Reason::TooManyOpenInvoices(most))),
        _ => Ok(()),
    }
}

/// Returns the reply to a cancel request that changes nothing, or `None` if the request takes effect.
pub(crate) fn cancel_without_effect(
    sets: SetView<'_>,
    hash: PaymentHash,
    scope: &CancelScope,
    invoice: Option<&Invoice>,
) -> Option<Reply> {
    if sets.receiving.index.sets.contains(&hash) && sets.awaits_ends(&hash) {
        return Some(invalid(Reason::CancelInDoubt));
    }
    let rejection = match (scope, invoice) {
        (CancelScope::Unseen { terms, .. }, None) if terms.kind == InvoiceKind::Stateless => {
            (sets.now.time_ms >= terms.expires_at_ms).then_some(Rejection::WrongState(InvoiceState::Expired))
        }
        (_, None) => Some(Rejection::UnknownInvoice(hash)),
        // Another client can use the hash of a stateless invoice for a hold invoice.
        (CancelScope::Unseen { terms, .. }, Some(invoice))
            if sets.rules.squatters && invoice.terms.kind != terms.kind =>
        {
            Some(Rejection::UnknownInvoice(hash))
        }
        (CancelScope::Unseen { terms, secret }, Some(invoice))
            if sets.rules.applications && !Scope::of(terms.owner(secret)).includes(invoice.owner()) =>
        {
            Some(Rejection::UnknownInvoice(hash))
        }
        (CancelScope::Set(set_id), Some(invoice)) => set_refusal(invoice, *set_id),
        (CancelScope::Invoice | CancelScope::Unseen { .. }, Some(invoice)) => match invoice.state {
            InvoiceState::Canceled => return Some(Reply::Done),
            InvoiceState::Settling if planted(Mutant::CancelAfterDecision) => None,
            InvoiceState::Open if sets.receiving.internal.is_promised(&hash) => {
                Some(Rejection::WrongState(InvoiceState::Settling))
            }
            InvoiceState::Open | InvoiceState::Accepted => None,
            state @ (InvoiceState::Settling
            | InvoiceState::Settled
            | InvoiceState::Partial
            | InvoiceState::Expired) => Some(Rejection::WrongState(state)),
        },
    };
    rejection.map(Reply::Rejected)
}

/// Returns the reason, if any, why the invoice's set cannot be canceled. Only a complete set can match `set_id`,
/// because an incomplete set has no id.
fn set_refusal(invoice: &Invoice, set_id: Option<SetId>) -> Option<Rejection> {
    let unknown = Rejection::UnknownSet(invoice.hash);
    match (&invoice.set, invoice.state) {
        (_, InvoiceState::Canceled | InvoiceState::Expired) => Some(Rejection::WrongState(invoice.state)),
        (None, _) => Some(unknown),
        (Some(set), _) if set_id.is_some() && set_id != set.id => Some(unknown),
        (Some(_), InvoiceState::Open | InvoiceState::Accepted) => None,
        (Some(_), InvoiceState::Settling | InvoiceState::Settled | InvoiceState::Partial) => {
            Some(Rejection::WrongState(invoice.state))
        }
    }
}

impl Invoice {
    /// Returns whether this unpaid hold invoice must give way to an invoice with its hash, these terms and this secret.
    #[must_use]
    pub(crate) fn gives_way_to(&self, terms: &InvoiceTerms, secret: &PaymentSecret) -> bool {
        let is_unpaid = match self.state {
            InvoiceState::Open | InvoiceState::Canceled | InvoiceState::Expired => true,
            InvoiceState::Accepted => planted(Mutant::DisplacesAccepted),
            InvoiceState::Settling | InvoiceState::Settled | InvoiceState::Partial => false,
        };
        (self.terms.kind, terms.kind) == (InvoiceKind::Hold, InvoiceKind::Stateless)
            && is_unpaid
            && !Scope::of(self.owner()).includes(terms.owner(secret))
    }

    /// Returns whether this finished invoice had given way to the paid invoice of a receipt.
    #[must_use]
    pub fn is_hidden_by(&self, paid: &Self) -> bool {
        self.state != InvoiceState::Open
            && paid.state.is_decided()
            && self.gives_way_to(&paid.terms, &paid.secret)
    }
}
