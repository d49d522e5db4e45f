//! What a replica asks the state before it proposes a command: whether it needs an entry, and in which form the cluster's
//! feature level allows it.

use crate::machine::applications::ApplicationCommand;
use crate::machine::command::{Command, CommandExtension};
use crate::machine::model::reply::{Rejection, Reply, SettleReply};
use crate::machine::model::{Invoice, InvoiceState, RequestId};
use crate::machine::receiving::CancelScope;
use crate::machine::receiving::invoices::{cancel_without_effect, check_open_limit};
use crate::machine::receiving::settle::settle_without_effect;
use crate::machine::restore::RecoveryCommand;
use crate::machine::sending::{Outcome, SendingCommand};
use crate::machine::state::State;
use crate::machine::stored::encode;
use crate::types::{ApplicationId, Msat};
use sha2::{Digest as _, Sha256};

impl State {
    /// Makes a command that was derived from this state conditional on what it was derived from. A command that replaces a whole
    /// record would otherwise undo a change that another one has made since.
    #[must_use]
    pub fn unless_changed(&self, command: Command) -> Command {
        let mut extension = command.extension().cloned().unwrap_or_default();
        extension.premise = self.premise_of(command.base()).filter(|_| self.rules.premises);
        command.with_extension(extension)
    }

    /// Returns a hash of the values on which a command depends. The Raft log has these hashes, so they must never change.
    pub(crate) fn premise_of(&self, command: &Command) -> Option<[u8; 32]> {
        let values = match command {
            Command::Configure(_) => encode(self.cluster.settings()),
            Command::PutWebhook { id: Some(id), .. } => {
                encode(&self.applications.webhook(*id).map(|one| (&one.url, &one.description, one.active)))
            }
            // Another node may have been the last one of the same offers.
            Command::RemoveFrontNode { force: false, .. } => {
                encode(&Vec::from_iter(self.cluster.front_nodes().map(|front| front.node)))
            }
            Command::Recovery(RecoveryCommand::NoteRecoveryFile(_)) => {
                encode(&self.cluster.credential_key().number)
            }
            Command::Application(command) if let ApplicationCommand::Configure { id, .. } = **command => {
                encode(&self.applications.application(id).map(|one| &one.settings))
            }
            _ => return None,
        };
        Some(Sha256::digest(values).into())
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
        if let Some((_, reply)) = request.and_then(|id| self.applications.requests.replies.get(&id)) {
            return Some(reply.clone());
        }
        let command = command.base();
        let reply = match command {
            Command::AddInvoice(new) | Command::AddInvoiceWithPreimage(new, _) => {
                if invoice.is_some() || self.receiving.is_deleted(&new.hash) {
                    return Some(Reply::Rejected(Rejection::InvoiceExists(new.hash)));
                }
                let owner = new.terms.owner(&new.secret).and_then(|id| self.applications.application(id));
                let checked = owner.map(|owner| check_open_limit(owner, self.open_stored_invoices(owner.id)));
                checked.and_then(Result::err).map(Reply::Rejected)
            }
            Command::SettleInvoice { hash, set_id, preimage, .. } => {
                let is_pending = self.receiving.invoice(hash).is_some_and(|held| {
                    held.set.as_ref().is_some_and(|set| set.settle_intent) && !self.sets().is_gate_open(held)
                });
                let pending = is_pending.then_some(Reply::Settle(SettleReply::GateClosed));
                settle_without_effect(invoice?, *set_id, preimage.as_ref()).or(pending)
            }
            // The invoice that has the hash may give way: see `squatters`.
            Command::CancelInvoice { scope: CancelScope::Unseen { terms, secret }, .. }
                if self.rules.squatters && invoice.is_some_and(|one| one.gives_way_to(terms, secret)) =>
            {
                None
            }
            Command::CancelInvoice { hash, .. } if self.receiving.is_deleted(hash) => {
                Some(Reply::Rejected(Rejection::UnknownInvoice(*hash)))
            }
            Command::CancelInvoice { hash, scope } => {
                cancel_without_effect(self.sets(), *hash, scope, invoice)
            }
            Command::DeleteInvoice { .. } => match invoice?.state {
                InvoiceState::Canceled | InvoiceState::Expired => None,
                state => Some(Reply::Rejected(Rejection::WrongState(state))),
            },
            _ => match command.of_application() {
                Some(ApplicationCommand::SetOfferDisabled { id, disabled }) => {
                    (self.applications.offer(id)?.is_disabled == *disabled).then_some(Reply::Done)
                }
                Some(ApplicationCommand::PutOffer(record)) => {
                    self.applications.offers.reply_without_effect(record, self.date_ms())
                }
                _ => None,
            },
        };
        reply.or_else(|| self.check_share(command, invoice).err().map(Reply::Rejected))
    }

    /// Makes an application's command apply only to its own invoice.
    #[must_use]
    pub fn for_caller(&self, command: Command, id: ApplicationId) -> Command {
        let is_about_invoice = matches!(
            command,
            Command::SettleInvoice { .. } | Command::CancelInvoice { .. } | Command::DeleteInvoice { .. }
        );
        if is_about_invoice && self.rules.squatters {
            command.with_extension(CommandExtension { caller: Some(id), ..CommandExtension::default() })
        } else {
            command
        }
    }

    /// Makes the invoice of a [`Command::AddInvoice`] provisional, if the feature level allows it.
    #[must_use]
    pub fn provisionally(&self, command: Command) -> Command {
        let is_provisional = self.rules.provisional_invoices;
        command.with_extension(CommandExtension { is_provisional, ..CommandExtension::default() })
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
            if self.sending.payment_in_flight(hash).map(|payment| payment.amount_msat) == sent_msat);
        let sent_msat = sent_msat.filter(|_| !is_whole && self.rules.sent_amounts);
        let is_recovered = self.needs_payment_reconciliation() && self.rules.ledger;
        let settled_at_ms = settled_at_ms.filter(|_| is_recovered);
        let extension = CommandExtension { sent_msat, settled_at_ms, ..CommandExtension::default() };
        self.sending_command(end).with_extension(extension)
    }

    /// Returns the command to propose. Below feature level 15, a failure has its cause only in words.
    #[must_use]
    pub fn sending_command(&self, mut command: SendingCommand) -> Command {
        if let SendingCommand::Start { attempt: Err(failure), .. }
        | SendingCommand::EndAttempt { outcome: Outcome::Failed(failure), .. }
        | SendingCommand::Resolve { outcome: Outcome::Failed(failure), .. } = &mut command
        {
            failure.cause.take_if(|_| !self.rules.coded_reasons);
        }
        Command::Sending(Box::new(command))
    }
}
