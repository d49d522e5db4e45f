//! Refuses new work before it is proposed, while the cluster is low on disk space.

use super::Context;
use crate::handlers::shared::error::ApiError;
use mux_raft::consensus::ProposeError;
use mux_raft::machine::applications::ApplicationCommand;
use mux_raft::machine::books::disk_space::NewWork;
use mux_raft::machine::command::CancelScope;
use mux_raft::machine::{Command, RequestId};
use mux_raft::types::ApplicationId;
use tokio::time::{Instant, timeout_at};

impl Context {
    /// Fails if the cluster has no disk space for this work of this owner.
    pub(crate) fn require_disk_space(
        &self,
        work: NewWork,
        owner: Option<ApplicationId>,
    ) -> Result<(), ApiError> {
        let refusal = self.read_cluster(|state| state.books.disk_refusal(work, owner));
        refusal.map_or(Ok(()), |refusal| Err(ApiError::TooMany(refusal.to_string())))
    }

    /// Fails if the command would store something new for which the cluster has no disk space.
    pub(super) async fn check_disk_space(
        &self,
        command: &Command,
        request: Option<RequestId>,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        let (work, owner) = match command.base() {
            Command::AddInvoice(new) | Command::AddInvoiceWithPreimage(new, _) => {
                (NewWork::Record, new.terms.owner(&new.secret))
            }
            // The invoice cannot be paid while its tombstone is refused.
            Command::CancelInvoice { scope: CancelScope::Unseen { terms, secret }, .. } => {
                (NewWork::IncomingPayment, terms.owner(secret))
            }
            _ => match command.of_application() {
                Some(ApplicationCommand::PutOffer(offer)) => (NewWork::Record, offer.owner),
                _ => return Ok(()),
            },
        };
        if self.require_disk_space(work, owner).is_ok() {
            return Ok(());
        }
        // The refusal says that nothing was stored, so this replica must know of every earlier attempt.
        let late = |_| ProposeError::Unavailable("timed out waiting for a quorum".into());
        timeout_at(deadline, self.consensus.read_barrier()).await.map_err(late)??;
        if self.is_repeated(command, request).await? { Ok(()) } else { self.require_disk_space(work, owner) }
    }

    /// Returns whether the command refers to a record that exists.
    async fn is_repeated(&self, command: &Command, request: Option<RequestId>) -> Result<bool, ApiError> {
        if request.is_some_and(|request| self.read_cluster(|state| state.applications.has_answered(&request)))
        {
            return Ok(true);
        }
        let hash = match command.base() {
            Command::AddInvoice(new) | Command::AddInvoiceWithPreimage(new, _) => new.hash,
            Command::CancelInvoice { hash, .. } => *hash,
            _ => {
                let Some(ApplicationCommand::PutOffer(offer)) = command.of_application() else {
                    return Ok(false);
                };
                return Ok(self.read_cluster(|state| {
                    state.applications.offer_with_nonce(offer.owner, &offer.nonce).is_some()
                }));
            }
        };
        Ok(self.state_of(hash).await?.is_some())
    }
}
