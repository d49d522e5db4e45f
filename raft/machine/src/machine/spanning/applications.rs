//! The commands for applications. Some also change budgets, invoices or indexes.
//!
//! A removed application can neither settle, cancel nor track anything. From feature level 15 on, its removal therefore:
//!
//! * is refused while it has an accepted invoice, a payment in flight or a running takeover;
//! * cancels the invoices that have an incomplete set, and no new HTLC pays any other. Those may be millions, so the proposer
//!   cancels them afterwards.

use crate::machine::applications::ApplicationCommand;
use crate::machine::model::Step;
use crate::machine::model::payment::BudgetLimits;
use crate::machine::model::reply::{Reason, Rejection, Reply};
use crate::machine::receiving::CancelScope;
use crate::machine::state::State;
use crate::types::{ApplicationId, Scope};

impl State {
    pub(crate) fn execute_application(&mut self, step: &mut Step, command: &ApplicationCommand) -> Reply {
        let mut handler = self.application_handler();
        let result = match command {
            ApplicationCommand::Add { id, name, settings } => handler.add(*id, name, settings),
            ApplicationCommand::Configure { id, settings } => handler.configure(*id, settings),
            ApplicationCommand::Remove { id } => self.remove_application(step, *id),
            ApplicationCommand::SetBudget { id, limits } => self.set_budget(*id, *limits),
            ApplicationCommand::PutRootKey(key) => handler.put_root_key(key),
            ApplicationCommand::PutAddress(address) => handler.put_address(address),
            ApplicationCommand::RemoveAddress { name } => handler.remove_address(name),
            ApplicationCommand::AddWebhook(webhook) => handler.add_webhook(webhook),
            ApplicationCommand::SetWebhookPayments { id, enabled } => {
                handler.set_webhook_payments(*id, *enabled)
            }
            ApplicationCommand::NotePaymentDeliveries { id, told, dead } => {
                handler.note_payment_deliveries(*id, told, dead)
            }
            ApplicationCommand::RemovePaymentDeadLetter { id, sequence } => {
                handler.remove_payment_dead_letter(*id, *sequence)
            }
            ApplicationCommand::RaiseIndexes { add_index, settle_index, payment_index } => {
                self.raise_indexes(*add_index, *settle_index, *payment_index)
            }
            ApplicationCommand::DiscardDeadLetters { id } => handler.discard_dead_letters(*id),
            ApplicationCommand::SpendToken(token) => {
                self.applications.spent_tokens.spend(token, self.now.time_ms)
            }
            ApplicationCommand::Takeover(id, command) => self.execute_takeover(*id, command),
            ApplicationCommand::PutOffer(record) => self.applications.put_offer(record, self.date_ms()),
            ApplicationCommand::SetOfferDisabled { id, disabled } => {
                self.applications.set_offer_disabled(id, *disabled)
            }
        };
        result.unwrap_or_else(Reply::Rejected)
    }

    fn set_budget(&mut self, id: ApplicationId, limits: Option<BudgetLimits>) -> Result<Reply, Rejection> {
        let name = &self.applications.active(id)?.name;
        if let Some(limits) = limits {
            self.sending.check_new_budget(&self.applications, id.budget_key(), name)?;
            self.sending.put_budget(id.budget_key(), name, limits);
        } else {
            self.sending.remove_budget(id.budget_key());
        }
        Ok(Reply::Done)
    }

    /// Returns why an application cannot be removed now, if it cannot.
    #[must_use]
    pub fn removal_obstacle(&self, id: ApplicationId) -> Option<Reason> {
        if let Some(takeover) = self.applications.takeovers.of(id).filter(|one| one.is_running()) {
            return Some(Reason::TakeoverRuns(takeover.open.len(), takeover.scan.node));
        }
        let own = self.scoped(Scope::Application(id));
        let (accepted, in_flight) = (own.accepted_sets().count(), own.payments_in_flight().count());
        (self.applications.application(id).is_some() && (accepted, in_flight) != (0, 0))
            .then_some(Reason::HasAcceptedWork(accepted, in_flight))
    }

    fn remove_application(&mut self, step: &mut Step, id: ApplicationId) -> Result<Reply, Rejection> {
        if self.rules.safe_removal {
            if let Some(why) = self.removal_obstacle(id) {
                return Err(Rejection::Invalid(why));
            }
            let incomplete = self.scoped(Scope::Application(id)).undecided_sets();
            for hash in Vec::from_iter(
                incomplete.filter(|_| self.applications.application(id).is_some()).map(|one| one.hash),
            ) {
                self.receiver(step).cancel_invoice(hash, &CancelScope::Invoice);
            }
        }
        self.applications.takeovers.all.remove(&id);
        self.application_handler().remove(id).inspect(|_| self.sending.remove_budget(id.budget_key()))
    }
}
