//! Decides which commands an application may submit. The state machine does not know the caller, so a command that is
//! not listed here is refused.

use super::Context;
use crate::handlers::shared::error::ApiError;
use mux_raft::consensus::{Committed, ProposeError};
use mux_raft::machine::applications::{ApplicationCommand, Privilege};
use mux_raft::machine::command::CancelScope;
use mux_raft::machine::model::InvoiceKind;

use mux_raft::machine::{Command, Rejection, RequestId, State};
use mux_raft::types::{ApplicationId, PaymentHash};
use muxd_replica::macaroon::Standard;
use sha2::{Digest as _, Sha256};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The estimated processing time of a Raft log entry.
const ENTRY_TIME: Duration = Duration::from_micros(500);

impl Context {
    /// Checks an application's command, and returns its reply if it would change nothing.
    pub(super) async fn screen(
        &self,
        id: ApplicationId,
        command: &Command,
        request: Option<RequestId>,
        deadline: Instant,
    ) -> Result<Option<Committed>, ApiError> {
        let late = |_| ProposeError::Unavailable("timed out checking the command".into());
        let checked = timeout_at(deadline, self.check_effect(id, command, request)).await.map_err(late)?;
        match (&self.share, &checked) {
            (Some(share), Ok(None)) => share.charge(ENTRY_TIME),
            // Settling and cancelling bypass the queue, so a flood without effect is slowed by delaying its replies.
            (Some(share), _) => _ = timeout_at(deadline, share.wait_in_queue()).await,
            (None, _) => {}
        }
        checked
    }

    async fn check_effect(
        &self,
        id: ApplicationId,
        command: &Command,
        request: Option<RequestId>,
    ) -> Result<Option<Committed>, ApiError> {
        self.check_ownership(id, command).await?;
        // Most commands take effect, and need no read barrier.
        if self.reply_without_effect(command, request).await?.is_none() {
            return Ok(None);
        }
        self.consensus.read_barrier().await?;
        self.reply_without_effect(command, request).await
    }

    async fn reply_without_effect(
        &self,
        command: &Command,
        request: Option<RequestId>,
    ) -> Result<Option<Committed>, ApiError> {
        // The cluster has just generated the hash of a stored invoice.
        let is_new =
            matches!(command.base(), Command::AddInvoice(new) if new.terms.kind == InvoiceKind::Stored);
        let found = match command.invoice_hash().filter(|_| !is_new) {
            // It may be a hold invoice that must give way.
            Some(hash)
                if matches!(command, Command::CancelInvoice { .. })
                    && self.read_cluster(|state| state.receiving.is_deleted(&hash)) =>
            {
                self.look_up_cluster(move |cell| cell.find_invoice_even_if_deleted(&hash)).await?
            }
            Some(hash) => self.find_any_invoice(hash).await?,
            None => None,
        };
        Ok(self.read_cluster(|state| {
            let reply =
                state.reply_without_effect(command, request, found.as_ref().map(|found| &found.invoice))?;
            Some(Committed { at: state.applied(), reply })
        }))
    }

    /// Checks that a command changes only what the application owns. Anything else fails as if it did not exist.
    async fn check_ownership(&self, id: ApplicationId, command: &Command) -> Result<(), ApiError> {
        match command.base() {
            Command::AddInvoice(new) | Command::AddInvoiceWithPreimage(new, _) => {
                require(new.terms.owner(&new.secret) == Some(id), closed)
            }
            // The state machine refuses this command if another owner has stored an invoice with the hash.
            Command::CancelInvoice { hash, scope: CancelScope::Unseen { terms, secret } } => {
                require(terms.owner(secret) == Some(id), || Rejection::UnknownInvoice(*hash).into())
            }
            Command::SettleInvoice { hash, .. }
            | Command::CancelInvoice { hash, .. }
            | Command::DeleteInvoice { hash } => self.require_invoice(*hash).await,
            _ => {
                self.consensus.read_barrier().await?;
                self.read_cluster(|state| check_privileged(state, id, command.base()))
            }
        }
    }

    /// The state machine checks the owner again, so only the absence of an invoice needs a read barrier.
    async fn require_invoice(&self, hash: PaymentHash) -> Result<(), ApiError> {
        if let Some(state) =
            self.read_cluster(|state| Some(state.receiving.displaced_invoice(self.scope(), &hash)?.state))
        {
            return Err(Rejection::WrongState(state).into());
        }
        if self.state_of(hash).await?.is_some() {
            return Ok(());
        }
        self.consensus.read_barrier().await?;
        require(self.state_of(hash).await?.is_some(), || Rejection::UnknownInvoice(hash).into())
    }
}

/// Checks a command that is not about an invoice.
fn check_privileged(state: &State, caller: ApplicationId, command: &Command) -> Result<(), ApiError> {
    let application = state.applications.application(caller).ok_or(Rejection::UnknownApplication(caller))?;
    let is_own = |owner: Option<ApplicationId>| owner == Some(caller);
    // Offers need no privilege.
    match command.of_application() {
        Some(ApplicationCommand::PutOffer(offer)) => return require(is_own(offer.owner), closed),
        Some(ApplicationCommand::SetOfferDisabled { id, .. }) => {
            let owner = state.applications.offer(id).and_then(|offer| offer.record.owner);
            return require(is_own(owner), || ApiError::NotFound(format!("unknown offer {id}")));
        }
        _ => {}
    }
    let webhook = |id: u64| {
        let owned =
            require(is_own(state.applications.webhook_owner(id)), || Rejection::UnknownWebhook(id).into());
        (Privilege::Webhooks, owned)
    };
    let (privilege, owned) = match command {
        Command::SetRootKey { id, .. } => {
            let owner = state.applications.root_key_note(*id).and_then(|note| note.application);
            (
                Privilege::Baking,
                require(is_own(owner), || ApiError::NotFound(format!("unknown root key {id}"))),
            )
        }
        Command::PutWebhook { id: Some(id), .. }
        | Command::RemoveWebhook { id }
        | Command::RemoveDeadLetter { id, .. } => webhook(*id),
        Command::SetFrontNodeDisabled { .. } | Command::ChangeFirewall { .. } => {
            (Privilege::Administration, Ok(()))
        }
        // The state machine refuses to put a root key or an address that has another owner.
        Command::Application(command) => match &**command {
            ApplicationCommand::PutRootKey(key) if is_own(key.application) && !key.revoke_others => {
                // The standard keys are valid without being registered, and their owner could revoke them.
                let is_free = Standard::ALL.iter().all(|standard| standard.root_key_id() != key.id);
                let in_use = || ApiError::Exists(format!("root key {} is in use: use another id", key.id));
                (Privilege::Baking, require(is_free, in_use))
            }
            ApplicationCommand::AddWebhook(new) if is_own(new.owner) => (Privilege::Webhooks, Ok(())),
            ApplicationCommand::SetWebhookPayments { id, .. }
            | ApplicationCommand::DiscardDeadLetters { id }
            | ApplicationCommand::RemovePaymentDeadLetter { id, .. } => webhook(*id),
            ApplicationCommand::PutAddress(address) if is_own(address.owner) => {
                (Privilege::Administration, Ok(()))
            }
            ApplicationCommand::RemoveAddress { name } => {
                let owner = state.applications.addresses().get(name).and_then(|address| address.owner);
                (
                    Privilege::Administration,
                    require(is_own(owner), || Rejection::UnknownAddress(name.clone()).into()),
                )
            }
            _ => return Err(closed()),
        },
        _ => return Err(closed()),
    };
    require(application.settings.privileges.contains(&privilege), closed).and(owned)
}

fn require(condition: bool, error: impl FnOnce() -> ApiError) -> Result<(), ApiError> {
    if condition { Ok(()) } else { Err(error()) }
}

fn closed() -> ApiError {
    ApiError::Precondition("this application may not make this change: use an operator's macaroon".into())
}

/// Gives each application its own request ids, and so its own idempotency keys. The result must never change.
pub(super) fn request_of(application: ApplicationId, request: RequestId) -> RequestId {
    let prefix = format!("request of application {application}");
    let digest = Sha256::new_with_prefix(prefix).chain_update(request.0).finalize();
    RequestId(std::array::from_fn(|at| digest[at]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::consensus::Consensus as _;
    use mux_raft::local::LocalConsensus;
    use mux_raft::machine::Reply;
    use mux_raft::machine::applications::{ApplicationSettings, NewRootKey};
    use tonic::Code;

    fn id(number: u32) -> ApplicationId {
        ApplicationId::new(number).unwrap()
    }

    fn put_key(key: u64, owner: u32) -> Command {
        let key = NewRootKey { id: key, application: ApplicationId::new(owner), ..NewRootKey::default() };
        Command::Application(Box::new(ApplicationCommand::PutRootKey(key)))
    }

    #[test]
    fn a_command_needs_both_the_privilege_and_the_ownership() {
        let local = LocalConsensus::new(1, 0);
        local.commit(Command::raise_feature_level(), None);
        let granted = vec![Privilege::Baking, Privilege::Webhooks, Privilege::Administration];
        for (number, privileges) in [(1_u32, granted), (2, Vec::new())] {
            let settings =
                ApplicationSettings { privileges: privileges.into_iter().collect(), ..Default::default() };
            let add = ApplicationCommand::Add { id: id(number), name: format!("app{number}"), settings };
            for command in [Command::Application(Box::new(add)), put_key(number.into(), number)] {
                assert_eq!(local.commit(command, None).reply, Reply::Done);
            }
        }
        let revoke = |id| Command::SetRootKey { id, revoked: true };
        let remove = Command::Application(Box::new(ApplicationCommand::Remove { id: id(2) }));
        for (caller, command, code) in [
            (1, revoke(1), Code::Ok),
            (1, revoke(2), Code::NotFound),
            (1, revoke(99), Code::NotFound),
            (2, revoke(2), Code::FailedPrecondition),
            (1, put_key(3, 1), Code::Ok),
            (1, put_key(3, 2), Code::FailedPrecondition),
            (1, put_key(3, 0), Code::FailedPrecondition),
            (1, put_key(Standard::Admin.root_key_id(), 1), Code::AlreadyExists),
            (1, Command::RemoveWebhook { id: 1 }, Code::NotFound),
            (1, Command::SetRetention { keep_finished_ms: None }, Code::FailedPrecondition),
            (1, remove, Code::FailedPrecondition),
        ] {
            let checked = local.state().read(|state| check_privileged(state, id(caller), &command));
            assert_eq!(checked.err().map_or(Code::Ok, |error| error.code()), code, "{caller}: {command:?}");
        }
    }

    #[test]
    fn applications_do_not_share_request_ids() {
        let (one, other) = (RequestId([1; 16]), RequestId([2; 16]));
        assert!(![one, request_of(id(2), one), request_of(id(1), other)].contains(&request_of(id(1), one)));
    }
}
