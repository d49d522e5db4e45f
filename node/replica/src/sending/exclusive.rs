//! Declares that only the cluster pays through a node, after adopting what other clients have paid there.

use super::core::RecordStatus;
use super::reconcile::new_payment;
use super::timers::PAGE_TIMEOUT;
use super::{SendError, Sender, not_reconciled, records};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use mux_proto::lnrpc::Payment;
use mux_raft::machine::State;
use mux_raft::machine::sending::{AttemptTag, Outcome, OutgoingPayment, SendingCommand, Success};
use mux_raft::types::NodePubkey;
use muxd_common::input::foreign_invoice::ForeignInvoice;
use tokio::time::Instant;

/// The number of payments that are adopted at the same time.
const CONCURRENT_MAX: usize = 64;

impl Sender {
    /// Returns the number of adopted payments. The call is safe to repeat.
    pub async fn set_exclusive(&self, node: NodePubkey, is_exclusive: bool) -> Result<u64, SendError> {
        let adopted = if is_exclusive { self.adopt_all_foreign(node).await? } else { 0 };
        self.commit(SendingCommand::SetExclusive { node, is_exclusive }, Instant::now() + PAGE_TIMEOUT)
            .await?;
        Ok(adopted)
    }

    async fn adopt_all_foreign(&self, node: NodePubkey) -> Result<u64, SendError> {
        if self.read(State::needs_payment_reconciliation) {
            return Err(not_reconciled());
        }
        let (mut history, mut adopted) = (self.history(node), 0);
        while let Some(page) =
            history.next_page().await.map_err(|why| self.unreadable(&node, &why.to_string()))?
        {
            let adoptions = stream::iter(page).map(|payment| Box::pin(self.adopt_foreign(node, payment)));
            let results: Vec<_> = adoptions.buffer_unordered(CONCURRENT_MAX).try_collect().await?;
            adopted += results.into_iter().map(u64::from).sum::<u64>();
        }
        Ok(adopted)
    }

    /// Records a payment that has not failed, unless the cluster knows it. Returns whether it did.
    async fn adopt_foreign(&self, node: NodePubkey, listed: Payment) -> Result<bool, SendError> {
        let (own_tag, tag) = (self.own_tag(&listed), AttemptTag(rand::random()));
        let invalid = || self.unreadable(&node, "it listed an invalid payment");
        let payment = new_payment(&listed, tag).ok_or_else(invalid)?;
        let hash = payment.hash;
        let has_invoice = ForeignInvoice::stored(&listed.payment_request).is_ok_and(|one| one.hash == hash);
        let status = records::record(listed).status;
        // LND lists an AMP payment under its set id, to which no preimage fits. Nobody can pay that id again.
        match &status {
            RecordStatus::Failed(_) => return Ok(false),
            RecordStatus::Succeeded(success) if success.preimage.payment_hash() != hash => return Ok(false),
            RecordStatus::InFlight { .. } if !has_invoice => {
                let why = format!("payment {hash} may use AMP and is in flight: try again when it has ended");
                return Err(SendError::Refused(why));
            }
            RecordStatus::Invalid => return Err(invalid()),
            RecordStatus::Succeeded(_) | RecordStatus::InFlight { .. } => {}
        }
        let is_foreign = own_tag.is_none();
        // An operator may have resolved an attempt as failed that LND completed later.
        let own_tag = own_tag.filter(|_| !matches!(status, RecordStatus::Succeeded(_)));
        let is_covered = async || {
            let known = self.find(hash).await?;
            known.map_or(Ok::<_, SendError>(false), |known| covers(&known, node, own_tag, is_foreign))
        };
        if is_covered().await? {
            return Ok(false);
        }
        self.commit(SendingCommand::AdoptForeign { payment, node }, Instant::now() + PAGE_TIMEOUT).await?;
        if !is_covered().await? {
            return Err(SendError::Refused(format!("payment {hash} changed during its adoption: try again")));
        }
        if let RecordStatus::Succeeded(success) = status {
            let outcome = Outcome::Succeeded(Success { is_foreign: true, ..success });
            let end = SendingCommand::EndAttempt { hash, tag, outcome, next: None };
            self.commit(end, Instant::now() + PAGE_TIMEOUT).await?;
        }
        Ok(true)
    }
}

/// Returns whether the cluster's payment can stand in for a node's record, or an error if it never will.
fn covers(
    known: &OutgoingPayment,
    node: NodePubkey,
    own_tag: Option<AttemptTag>,
    is_foreign: bool,
) -> Result<bool, SendError> {
    // The record's sender may now be another application, which cannot see an owned payment.
    let needs_node = is_foreign && known.owner().is_some();
    if needs_node && known.success().is_some_and(|paid| !paid.is_foreign) {
        return Err(SendError::Refused(format!(
            "an application and another client of this node have both sent payment {}: once that client knows its \
             outcome, delete the payment on the node, and try again",
            known.hash
        )));
    }
    let is_attempt = known.attempts.iter().any(|attempt| Some(attempt.request.tag) == own_tag);
    let is_tracked = known.open_attempt().is_some_and(|open| open.request.is_at(&node));
    Ok(known.success().is_some() || is_attempt || (is_tracked && !needs_node))
}

#[cfg(test)]
mod tests {
    use super::*;
    use mux_raft::types::{ApplicationId, Msat, Preimage};

    fn paid(root_key: u64, is_foreign: bool) -> OutgoingPayment {
        let success =
            Success { preimage: Preimage([1; 32]), fee_msat: Msat::ZERO, htlcs: Vec::new(), is_foreign };
        crate::sending::core::tests::payment(root_key, Some(Outcome::Succeeded(success)))
    }

    #[test]
    fn only_a_payment_that_every_application_can_track_covers_a_foreign_record() {
        let (owned, node) = (ApplicationId::new(1).unwrap().budget_key(), NodePubkey([2; 33]));
        assert!(matches!(covers(&paid(owned, false), node, None, true), Err(SendError::Refused(_))));
        for (known, is_foreign) in
            [(paid(owned, false), false), (paid(owned, true), true), (paid(77, false), true)]
        {
            assert!(matches!(covers(&known, node, None, is_foreign), Ok(true)));
        }
    }
}
