//! What a caller may learn about a payment hash, from the cluster and from the front nodes.
//!
//! An application refunds a payment that it cannot find. A payment is therefore hidden only if it has failed, or if
//! another application provably sent it. Of any other payment that is not its own, it learns only the state.

use super::nodes::NodeRecord;
use super::records::tag_of;
use super::{SendError, Sender};
use mux_proto::lnrpc::htlc_attempt::HtlcStatus;
use mux_proto::lnrpc::payment::PaymentStatus;
use mux_proto::lnrpc::{Hop, HtlcAttempt, Payment, Route};
use mux_raft::consensus::StateCell;
use mux_raft::machine::sending::{Failure, Outcome, OutgoingPayment, PaymentOrder};
use mux_raft::machine::{ArchiveUnreadable, State};
use mux_raft::types::{ApplicationId, Msat, NodePubkey, PaymentHash, Preimage, Scope};
use std::borrow::Cow;

/// The cluster's payments of one hash, for one caller.
pub struct HashView {
    /// The latest payment that the caller may track.
    pub latest: Option<OutgoingPayment>,
    /// The value of `follows` for a new payment.
    pub(super) follows: u64,
    /// The cluster's latest payment over a route, if it is another application's.
    hidden: Option<OutgoingPayment>,
    scope: Scope,
}

impl HashView {
    fn read(cell: &StateCell, scope: Scope, hash: &PaymentHash) -> Result<Self, ArchiveUnreadable> {
        // This is read first, so that a new payment never follows one that the other reads have missed.
        let follows = cell.scoped(scope).payment_to_follow(hash)?;
        let hidden = cell.find_payment(hash)?.filter(|payment| !payment.is_trackable_in(scope));
        Ok(Self { latest: cell.scoped(scope).find_payment(hash)?, follows, hidden, scope })
    }

    /// Returns whether another application has paid the hash or is paying it.
    pub(super) fn is_taken(&self) -> bool {
        self.hidden.as_ref().is_some_and(|payment| !payment.has_failed())
    }

    /// Removes the front nodes' records that the caller must not see. The view must be from a linearizable read that
    /// started after the records were read, or it may lack their payments.
    pub fn hide_records(&self, records: &mut Vec<(NodePubkey, NodeRecord)>) {
        records.retain(|(_, record)| !matches!(record, Ok(Some((record, _))) if self.hides(record)));
    }

    fn hides(&self, record: &Payment) -> bool {
        let Some(tag) = tag_of(record).filter(|_| self.scope != Scope::Cluster) else { return false };
        let mut attempts = self.hidden.iter().flat_map(|payment| &payment.attempts);
        match record.status() {
            PaymentStatus::Failed => true,
            // A success that the cluster has not recorded, as after an operator's wrong resolution, has no owner.
            PaymentStatus::Succeeded if !self.is_taken() => false,
            _ => attempts.any(|attempt| attempt.request.tag == tag),
        }
    }

    /// Returns the hash's sender if that is a removed application with the caller's name.
    fn predecessor(&self, state: &State) -> Option<ApplicationId> {
        let owner = self.hidden.as_ref().filter(|_| self.is_taken())?.owner()?;
        let all = state.applications.all_applications();
        (all.get(&owner)?.name == all.get(&self.scope.application()?)?.name).then_some(owner)
    }
}

/// Returns whether a caller learns only a payment's state. After a restore, a payment that the original cluster has sent may be any
/// application's.
pub fn shows_only_state(payment: &OutgoingPayment, scope: Scope) -> bool {
    let is_owned = payment.owner().is_some();
    let may_be_own =
        payment.success().map_or(is_owned, |paid| !paid.is_foreign && (is_owned || payment.root_key == 0));
    scope != Scope::Cluster && !may_be_own
}

/// Returns a payment without what the caller may not learn.
pub fn payment_for(payment: &OutgoingPayment, scope: Scope) -> Cow<'_, OutgoingPayment> {
    if !shows_only_state(payment, scope) {
        return Cow::Borrowed(payment);
    }
    let mut shown = OutgoingPayment { partial_msat: None, ..payment.clone() };
    if !scope.includes(payment.owner()) {
        shown.order = PaymentOrder { payment_request: String::new(), options: Vec::new() };
        shown.details = Default::default();
        (shown.amount_msat, shown.fee_limit_msat, shown.attempts) = (Msat::ZERO, Msat::ZERO, Vec::new());
    }
    match shown.end.as_mut().map(|end| &mut end.outcome) {
        Some(Outcome::Succeeded(paid)) => {
            (paid.preimage, paid.fee_msat, paid.htlcs) = (Preimage([0; 32]), Msat::ZERO, Vec::new());
        }
        Some(Outcome::Failed(failure)) => *failure = Failure::new(failure.reason, ""),
        None => {}
    }
    Cow::Owned(shown)
}

/// Returns only the state of a front node's record. Clients need an HTLC in one that has succeeded.
pub fn record_state(record: Payment) -> Payment {
    let route = Route {
        hops: vec![Hop { pub_key: NodePubkey([0; 33]).to_string(), ..Hop::default() }],
        ..Route::default()
    };
    let htlc =
        HtlcAttempt { status: HtlcStatus::Succeeded.into(), route: Some(route), ..HtlcAttempt::default() };
    Payment {
        htlcs: Vec::from_iter((record.status() == PaymentStatus::Succeeded).then_some(htlc)),
        payment_hash: record.payment_hash,
        payment_preimage: hex::encode([0; 32]),
        creation_date: record.creation_date,
        creation_time_ns: record.creation_time_ns,
        status: record.status,
        failure_reason: record.failure_reason,
        ..Payment::default()
    }
}

impl Sender {
    /// Returns a caller's view of a hash in the applied state.
    pub async fn view(&self, scope: Scope, hash: PaymentHash) -> Result<HashView, SendError> {
        let view = self.look_up(move |cell| HashView::read(cell, scope, &hash)).await?;
        // An operator who removes an application and adds it again may still be running the same program.
        match self.read(|state| view.predecessor(state)) {
            None => Ok(view),
            Some(id) => Err(SendError::Refused(format!(
                "a removed application with the same name has paid this hash or is paying it: to track its \
                 payments, add it again with `muxcli app add NAME --id {id}`"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::core::{plan, tests::payment};
    use super::*;
    use PaymentStatus::{Failed, InFlight, Succeeded};
    use mux_raft::machine::sending::{Attempt, AttemptTag, Success};
    use muxd_front_node::TAG_RECORD;

    #[test]
    fn an_application_does_not_learn_the_amount_that_another_client_has_sent() {
        let caller = ApplicationId::new(1).unwrap();
        let paid =
            Success { preimage: Preimage([1; 32]), fee_msat: Msat(1), htlcs: Vec::new(), is_foreign: true };
        let own = payment(caller.budget_key(), Some(Outcome::Succeeded(paid)));
        let own = OutgoingPayment { partial_msat: Some(Msat(77)), ..own };
        assert_eq!(payment_for(&own, Scope::Application(caller)).sent_msat(), own.amount_msat);
        assert_eq!(payment_for(&own, Scope::Cluster).sent_msat(), Msat(77));
    }

    #[test]
    fn a_live_record_is_hidden_only_if_it_is_an_attempt_of_another_application() {
        let [caller, other] = [1, 2].map(|id| ApplicationId::new(id).unwrap());
        let request = plan(NodePubkey([2; 33]), AttemptTag([1; 16]), 0, 0);
        let attempts = vec![Attempt { request, is_seen: true, failure: None }];
        let hidden = Some(OutgoingPayment { attempts, ..payment(other.budget_key(), None) });
        let view = HashView { latest: None, follows: 1, hidden, scope: Scope::Application(caller) };
        for (tag, expected) in [(Some(1_u8), [true; 3]), (Some(9), [false, false, true]), (None, [false; 3])]
        {
            let mut record = Payment::default();
            if let Some(tag) = tag {
                record.first_hop_custom_records.insert(TAG_RECORD, vec![tag; 16].into());
            }
            let hides =
                |status: PaymentStatus| view.hides(&Payment { status: status.into(), ..record.clone() });
            assert_eq!([InFlight, Succeeded, Failed].map(hides), expected, "tag {tag:?}");
        }
    }
}
