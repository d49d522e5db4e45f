//! Hold invoices with the hash of a stateless invoice, from feature level 14 on.
//!
//! A stateless invoice has no record before its first HTLC, so another client can create a hold invoice with its hash. Only the
//! stateless invoice has a secret from which the preimage derives. Paying or canceling it therefore *displaces* the hold invoice,
//! which is canceled and archived. An accepted one stays, because its application may have paid out. So does one whose creator
//! can see the stateless invoice, and would take that one's payment for its own.

use crate::machine::command::Command;
use crate::machine::model::reply::Rejection;
use crate::machine::model::{Invoice, Step};
use crate::machine::receiving::CancelScope;
use crate::machine::state::State;
use crate::types::{ApplicationId, Scope};

/// The number of displaced invoices that their applications can still look up by hash. All stay in their lists.
const DISPLACED_MAX: usize = 256;

/// Refuses a command whose caller owned the hash only when its replica checked that.
pub(crate) fn check_caller(caller: Option<ApplicationId>, named: Option<&Invoice>) -> Result<(), Rejection> {
    match named {
        Some(invoice) if !Scope::of(caller).includes(invoice.owner()) => {
            Err(Rejection::UnknownInvoice(invoice.hash))
        }
        _ => Ok(()),
    }
}

impl State {
    /// Frees the hashes of the stateless invoices that a command pays or cancels.
    pub(crate) fn displace_squatters(&mut self, step: &mut Step, command: &Command) {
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
            if !self.rules.squatters || !self.receiver(step).may_displace(hash, terms, secret) {
                continue;
            }
            self.receiver(step).cancel_invoice(*hash, &CancelScope::Invoice);
            let Some(squatter) = self.receiver(step).known_invoice(hash).cloned() else { continue };
            self.archiver(step).archive_one(hash);
            step.loaded.invoices.remove(hash);
            if self.receiving.deleted.remove(hash) {
                self.applications.shares.count_deleted(squatter.owner(), -1);
            }
            let displaced = &mut self.receiving.displaced;
            if !displaced.contains(&squatter) {
                displaced.push_front(squatter);
                displaced.truncate(DISPLACED_MAX);
            }
        }
    }
}
