//! The removal of an application, which can then neither settle, cancel nor track anything. From feature level 15 on:
//!
//! * It is refused while the application has an accepted invoice or a payment in flight.
//! * It cancels the invoices that have an incomplete set, and no new HTLC pays any other. Those may be millions, so the proposer
//!   cancels them afterwards.

use super::applications::ApplicationCommand;
use super::apply::ApplyEffects;
use super::command::CancelScope;
use super::level;
use super::reply::{Reply, invalid};
use super::state::State;
use crate::types::{ApplicationId, Scope};

impl State {
    /// Returns why an application cannot be removed now, if it cannot.
    #[must_use]
    pub fn removal_obstacle(&self, id: ApplicationId) -> Option<String> {
        let own = self.scoped(Scope::Application(id));
        let (accepted, in_flight) = (own.accepted_sets().count(), own.payments_in_flight().count());
        (self.application(id).is_some() && (accepted, in_flight) != (0, 0)).then(|| {
            format!(
                "the application has {accepted} accepted invoices and {in_flight} payments in flight, which it could no \
                 longer settle or track: let it finish them. To revoke a leaked macaroon at once, run `muxcli app rotate`"
            )
        })
    }

    pub(super) fn remove_application(&mut self, step: &mut ApplyEffects, id: ApplicationId) -> Reply {
        if self.feature_level() >= level::SAFE_REMOVAL {
            if let Some(why) = self.removal_obstacle(id) {
                return invalid(why);
            }
            let incomplete = self.scoped(Scope::Application(id)).undecided_sets();
            for hash in
                Vec::from_iter(incomplete.filter(|_| self.application(id).is_some()).map(|one| one.hash))
            {
                self.receiving(step).cancel_invoice(hash, &CancelScope::Invoice);
            }
        }
        self.application_handler().execute(&ApplicationCommand::Remove { id })
    }
}
