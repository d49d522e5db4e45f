//! Hold invoices with the hash of a stateless invoice, from feature level 14 on.
//!
//! A stateless invoice has no record before its first HTLC, so another client can create a hold invoice with its hash. Only the
//! stateless invoice has a secret from which the preimage derives. Paying or canceling it therefore *displaces* the hold invoice,
//! which is canceled and archived. An accepted one stays, because its application may have paid out. So does one whose creator
//! can see the stateless invoice, and would take that one's payment for its own.

use super::apply::ApplyEffects;
use super::command::{CancelScope, Command};
use super::extension::CommandExtension;
use super::level;
use super::model::{Invoice, InvoiceKind, InvoiceState, InvoiceTerms};
use super::reply::Rejection;
use super::state::State;
use crate::mutant::{Mutant, planted};
use crate::types::{ApplicationId, PaymentHash, PaymentSecret, Scope};

/// The number of displaced invoices that their applications can still look up by hash. All stay in their lists.
const DISPLACED_MAX: usize = 256;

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

/// Refuses a command whose caller owned the hash only when its replica checked that.
pub(super) fn check_caller(caller: Option<ApplicationId>, named: Option<&Invoice>) -> Result<(), Rejection> {
    match named {
        Some(invoice) if !Scope::of(caller).includes(invoice.owner()) => {
            Err(Rejection::UnknownInvoice(invoice.hash))
        }
        _ => Ok(()),
    }
}

impl State {
    /// Makes an application's command apply only to its own invoice.
    #[must_use]
    pub fn for_caller(&self, command: Command, id: ApplicationId) -> Command {
        let is_about_invoice = matches!(
            command,
            Command::SettleInvoice { .. } | Command::CancelInvoice { .. } | Command::DeleteInvoice { .. }
        );
        if is_about_invoice && self.feature_level() >= level::SQUATTERS {
            command.with_extension(CommandExtension { caller: Some(id), ..CommandExtension::default() })
        } else {
            command
        }
    }

    /// Returns an application's invoice whose hash now belongs to another owner.
    #[must_use]
    pub fn displaced_invoice(&self, scope: Scope, hash: &PaymentHash) -> Option<&Invoice> {
        let owner = scope.application()?;
        self.extended.displaced.iter().find(|invoice| invoice.hash == *hash && invoice.owner() == Some(owner))
    }

    /// Frees the hashes of the stateless invoices that a command pays or cancels.
    pub(super) fn displace_squatters(&mut self, step: &mut ApplyEffects, command: &Command) {
        let single = match command {
            Command::CancelInvoice { hash, scope: CancelScope::Unseen { terms, secret } } => {
                Some((hash, terms, secret))
            }
            Command::Internal(command) => {
                command.claimed().map(|(hash, claim)| (hash, &claim.terms, &claim.secret))
            }
            _ => None,
        };
        let claims = command.htlcs().iter().map(|htlc| (&htlc.hash, &htlc.terms, &htlc.secret)).chain(single);
        for (hash, terms, secret) in claims {
            if self.feature_level() < level::SQUATTERS
                || !self.receiving(step).may_displace(hash, terms, secret)
            {
                continue;
            }
            self.receiving(step).cancel_invoice(*hash, &CancelScope::Invoice);
            let Some(squatter) = self.receiving(step).known_invoice(hash).cloned() else { continue };
            self.archiving(step).archive_one(hash);
            self.recalled.invoices.remove(hash);
            if self.application_data.deleted.remove(hash) {
                self.shares.count_deleted(squatter.owner(), -1);
            }
            let displaced = &mut self.extended.displaced;
            if !displaced.contains(&squatter) {
                displaced.push_front(squatter);
                displaced.truncate(DISPLACED_MAX);
            }
        }
    }
}
