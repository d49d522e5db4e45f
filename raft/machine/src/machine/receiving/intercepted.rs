//! `OfferHtlcs`: each intercepted HTLC gets its recorded decision, joins a set, or is failed.
//!
//! A recorded settle or fail decision takes precedence over any session, policy or setting. Each circuit key is counted
//! once, however often LND replays the HTLC.

use super::ReceivingHandler;
use super::command::ProposedHtlc;
use super::internal::refused;
use super::junk_parts::{JoinPlan, Misfit};
use super::sets::SetFailure;
use crate::machine::model::parts::CustomRecords;
use crate::machine::model::payment::{Failure, FailureReason};
use crate::machine::model::reply::{HtlcReply, Rejection, Reply};
use crate::machine::model::{
    ACCEPT_SLACK_BLOCKS, DetailsCause, FailReason, FinalState, FrontNode, Htlc, Invoice, InvoiceKind,
    InvoiceState, InvoiceTerms, LND_INTERCEPT_DELTA, MIN_FINAL_SLACK_BLOCKS, TemporaryCause, Verdict,
};
use crate::machine::restore::Admission;
use crate::mutant::{Mutant, planted};
use crate::types::{BlockHeight, CircuitKey, Msat, NodePubkey, SessionId};

/// The reason why an HTLC does not join a set.
enum JoinRefusal {
    /// Fail with `incorrect_or_unknown_payment_details`. The caller adds the height.
    Details(DetailsCause),
    Temporary(TemporaryCause),
    /// Parts that are funded at least as well fill the set, or the channel's share for incomplete sets.
    NoRoom,
    /// A link has refused the HTLC, and may have failed it back.
    GivenUp,
    /// No block height is known yet, or a restore is not complete, so the link must propose the HTLC again later.
    NotYet,
}

impl From<Misfit> for JoinRefusal {
    fn from(misfit: Misfit) -> Self {
        match misfit {
            Misfit::Full => Self::NoRoom,
            Misfit::TooMuch => Self::Details(DetailsCause::TooMuch),
            Misfit::Complete => Self::Details(DetailsCause::AlreadyPaid),
        }
    }
}

impl ReceivingHandler<'_> {
    pub(crate) fn receive_htlcs(
        &mut self,
        node: NodePubkey,
        session: SessionId,
        htlcs: &[ProposedHtlc],
    ) -> Reply {
        let Some(front) = self.cluster.front_nodes.get(&node) else {
            return Reply::Rejected(Rejection::UnknownFrontNode(node));
        };
        let current = front.session.as_ref().is_some_and(|known| known.id == session);
        let key_of = |proposed: &ProposedHtlc| CircuitKey {
            node,
            chan_id: proposed.chan_id,
            htlc_id: proposed.htlc_id,
        };
        if current {
            for proposed in htlcs {
                let key = key_of(proposed);
                if self.receiving.htlcs.contains_key(&key) {
                    self.receive_again(key, session, is_on_chain(proposed));
                } else if !self.step.loaded.has_htlc(&key) {
                    self.receive_new(key, session, proposed);
                }
            }
            self.decide_pending(Some(node));
        }
        let reply =
            |proposed: &ProposedHtlc| match self.known_htlc(&key_of(proposed)).map(|htlc| htlc.verdict) {
                Some(Some(verdict)) => HtlcReply::Decided(verdict),
                Some(None) if current => HtlcReply::Held,
                Some(None) | None => HtlcReply::Stale,
            };
        Reply::Offers(htlcs.iter().map(reply).collect())
    }

    /// Handles a replay of a known HTLC: keeps the recorded details and marks the HTLC live in this session. LND also
    /// replays HTLCs that were resolved long ago, but links only propose those that the channel still lists. An HTLC
    /// that was reported gone is therefore held again (LND restarted before its own failure took effect), unless its
    /// resolution is final.
    fn receive_again(&mut self, key: CircuitKey, session: SessionId, on_chain: bool) {
        let undecided = self.edit().change_htlc(&key, |htlc| {
            htlc.session = session;
            htlc.on_chain |= on_chain;
            if !htlc.final_state.is_final() {
                htlc.gone = false;
            }
            htlc.verdict.is_none().then_some(htlc.hash)
        });
        if let Some(hash) = undecided.flatten()
            && on_chain
            && !self.sets().is_set_undetermined(&hash)
        {
            self.fail_on_chain_part(key);
        }
        self.step.nodes.insert(key.node);
    }

    fn receive_new(&mut self, key: CircuitKey, session: SessionId, proposed: &ProposedHtlc) {
        let mut htlc = new_htlc(key, session, proposed);
        let checked = if self.receiving.refusals.names(&key) {
            Err(JoinRefusal::GivenUp)
        } else if self.join_proved_set(htlc.clone(), proposed) {
            return;
        } else if self.receiving.refusals.is_below_floor(&key)
            && !self.may_be_accepted_before_restore(&key, proposed)
        {
            Err(JoinRefusal::GivenUp)
        } else {
            self.check_new(key, proposed)
        };
        let Err(refusal) = checked else {
            return self.join_set(htlc, proposed.total_msat);
        };
        let height = self.nodes().height_for(&key.node).unwrap_or(0);
        htlc.verdict = Some(Verdict::Fail(match refusal {
            JoinRefusal::Details(DetailsCause::AlreadyPaid) if self.may_need_another_part(&proposed.hash) => {
                return;
            }
            JoinRefusal::Details(cause) => FailReason::IncorrectDetails { height, cause },
            JoinRefusal::Temporary(cause) => FailReason::Temporary { cause },
            JoinRefusal::NoRoom | JoinRefusal::GivenUp => FailReason::MppTimeout,
            JoinRefusal::NotYet => return,
        }));
        htlc.decided_at_index = self.now.applied.index;
        self.edit().insert_htlc(htlc);
        self.step.nodes.insert(key.node);
    }

    /// A flood of refusals must not fail such an HTLC, because the rest of its payment may be settled.
    fn may_be_accepted_before_restore(&self, key: &CircuitKey, proposed: &ProposedHtlc) -> bool {
        matches!(self.admission(key, proposed), Admission::Wait | Admission::PendingHold(_))
            || self.is_protected(&proposed.hash)
    }

    /// Checks whether a new HTLC may join a set, and fails the parts that give way to it. For the first HTLC of a
    /// stateless or provisional invoice, also creates the invoice.
    fn check_new(&mut self, key: CircuitKey, proposed: &ProposedHtlc) -> Result<(), JoinRefusal> {
        let admission = self.admission(&key, proposed);
        let is_pending_hold = matches!(admission, Admission::PendingHold(_));
        // Skip the expiry checks if the set is undetermined after a restore: the original cluster may have settled it.
        let undetermined = is_pending_hold || self.sets().is_set_undetermined(&proposed.hash);
        match admission {
            Admission::Wait => return Err(JoinRefusal::NotYet),
            Admission::PendingHold(backup_height) => self.revive_hold(&key, proposed, backup_height)?,
            _ if is_on_chain(proposed) => return Err(JoinRefusal::Details(DetailsCause::OnChain)),
            Admission::Refused(cause) => return Err(JoinRefusal::Details(cause)),
            Admission::Regular if undetermined => {}
            Admission::Regular if self.is_for_removed(proposed) => {
                return Err(JoinRefusal::Details(DetailsCause::Canceled));
            }
            Admission::Regular => self.check_expiry(&key, proposed)?,
        }
        if self.known_invoice(&proposed.hash).is_none() {
            self.create_at_first_htlc(proposed)?;
        }
        let unknown = || JoinRefusal::Details(DetailsCause::UnknownInvoice);
        check_secret(self.known_invoice(&proposed.hash).ok_or_else(unknown)?, proposed)?;
        let resists_jamming = self.rules.competing_sets;
        if resists_jamming {
            self.accept_deferred_set(proposed.hash, proposed.total_msat);
        }
        let invoice = self.known_invoice(&proposed.hash).ok_or_else(unknown)?;
        if !undetermined || invoice.state != InvoiceState::Open {
            self.check_state(invoice)?;
        }
        let most_msat = check_total(&invoice.terms, proposed)?;
        let plan = if resists_jamming {
            Some(self.plan_join(&key, proposed, most_msat)?)
        } else {
            self.check_only_set(invoice, proposed, most_msat)?;
            None
        };
        if invoice.needs_preimage() && !undetermined && !self.cluster.admits_holds(&key.node, key.chan_id) {
            return Err(JoinRefusal::Temporary(TemporaryCause::GateClosed));
        }
        let completes = plan.as_ref().is_some_and(|plan| plan.completes);
        let held = self.receiving.index.held.get(&(key.node, key.chan_id)).copied().unwrap_or(0);
        if held >= self.cluster.settings.held_per_channel_max
            || (!undetermined && self.exceeds_own_slots(&key, invoice, completes))
        {
            return Err(JoinRefusal::Temporary(TemporaryCause::ChannelFull));
        }
        let Some(JoinPlan { released, .. }) = plan else { return Ok(()) };
        if !released.is_empty() {
            self.release_parts(proposed.hash, proposed.total_msat, &released);
        }
        if completes
            || is_pending_hold
            || self.is_protected(&proposed.hash)
            || self.make_room(key.node, proposed)
        {
            Ok(())
        } else {
            Err(JoinRefusal::NoRoom)
        }
    }

    /// Checks the HTLC of an internal payment, and fails the invoice's incomplete sets, as a complete set does.
    pub(crate) fn clear_for_internal(
        &mut self,
        key: CircuitKey,
        proposed: &ProposedHtlc,
    ) -> Result<(), Failure> {
        let (hash, admission) = (proposed.hash, self.admission(&key, proposed));
        if admission == Admission::Wait || self.is_protected(&hash) || self.awaits_hold_parts(&hash) {
            let detail =
                "the restored cluster does not know yet whether the invoice is paid: try again later";
            return Err(Failure::new(FailureReason::NoRoute, detail));
        }
        if admission != Admission::Regular || self.is_for_removed(proposed) {
            return Err(refused());
        }
        if self.known_invoice(&hash).is_none() {
            self.create_at_first_htlc(proposed).map_err(|_| refused())?;
        }
        let invoice = self.known_invoice(&hash).ok_or_else(refused)?;
        let checked = check_secret(invoice, proposed).and_then(|()| self.check_state(invoice));
        checked.and_then(|()| check_total(&invoice.terms, proposed)).map_err(|_| refused())?;
        self.fail_competing_sets(hash, SetFailure::MppTimeout);
        self.fail_set(hash, SetFailure::MppTimeout);
        Ok(())
    }

    /// Adds the HTLC of an internal payment to its reserved invoice, which accepts it.
    pub(crate) fn join_internal(
        &mut self,
        key: CircuitKey,
        proposed: &ProposedHtlc,
        records: CustomRecords,
        settles: bool,
    ) {
        self.join_set(new_htlc(key, 0, proposed), proposed.total_msat);
        if let Some(part) = self.receiving.parts.get_mut(&proposed.hash).and_then(|parts| parts.last_mut()) {
            part.custom_records = records;
        }
        if settles {
            self.decide(proposed.hash);
        }
        self.decide_pending(Some(key.node));
    }

    fn check_expiry(&self, key: &CircuitKey, proposed: &ProposedHtlc) -> Result<(), JoinRefusal> {
        let height = self.current_height(key)?;
        let is_early = has_enough_blocks(proposed, height, self.cluster.settings.margin_blocks);
        is_early.then_some(()).ok_or(JoinRefusal::Details(DetailsCause::TooSoon))
    }

    /// Checks that an HTLC had enough blocks left at the backup's height, and that it can still be settled. Creates its
    /// hold invoice if the restore lost it.
    fn revive_hold(
        &mut self,
        key: &CircuitKey,
        proposed: &ProposedHtlc,
        backup_height: BlockHeight,
    ) -> Result<(), JoinRefusal> {
        let margin_blocks = self.cluster.settings.margin_blocks;
        let deadline =
            proposed.incoming_expiry.saturating_sub(LND_INTERCEPT_DELTA).saturating_sub(margin_blocks);
        if self.current_height(key)? >= deadline || !has_enough_blocks(proposed, backup_height, margin_blocks)
        {
            return Err(JoinRefusal::Details(DetailsCause::TooSoon));
        }
        if self.known_invoice(&proposed.hash).is_none() {
            self.restore.note_revived(proposed.hash);
            self.create_from_htlc(proposed);
        }
        Ok(())
    }

    fn current_height(&self, key: &CircuitKey) -> Result<BlockHeight, JoinRefusal> {
        let front = self.cluster.front_nodes.get(&key.node);
        front
            .and_then(|front: &FrontNode| self.nodes().accept_height(front))
            .ok_or_else(|| self.without_height())
    }

    /// Chooses the response when no height is known. Waiting is better than failing, because a payer avoids the front
    /// node for minutes after a failure.
    fn without_height(&self) -> JoinRefusal {
        let waits = self.rules.waits_for_heights && !planted(Mutant::RefusesWithoutHeight);
        if waits { JoinRefusal::NotYet } else { JoinRefusal::Temporary(TemporaryCause::NoHeight) }
    }

    /// Returns whether the HTLC is for an application that can no longer learn of a payment: see `removal`.
    fn is_for_removed(&self, proposed: &ProposedHtlc) -> bool {
        self.rules.safe_removal
            && proposed.terms.owner(&proposed.secret).is_some_and(|owner| self.applications.is_removed(owner))
    }

    /// Creates the record of a stateless or provisional invoice.
    fn create_at_first_htlc(&mut self, proposed: &ProposedHtlc) -> Result<(), JoinRefusal> {
        match proposed.terms.kind {
            InvoiceKind::Stored | InvoiceKind::Hold => {
                let unknown = JoinRefusal::Details(DetailsCause::UnknownInvoice);
                let new = self.receiving.provisional.get(proposed).ok_or(unknown)?.clone();
                check_total(&new.terms, proposed)?;
                // An incomplete payment costs its payer nothing, so it may use only half of the owner's limit.
                if proposed.outgoing_amount_msat < proposed.total_msat && self.check_owner(&new, 2).is_err() {
                    return Err(JoinRefusal::NoRoom);
                }
                self.receiving.provisional.remove(&proposed.hash);
                self.store(new, None);
                Ok(())
            }
            InvoiceKind::Stateless if self.now.time_ms >= proposed.terms.expires_at_ms => {
                Err(JoinRefusal::Details(DetailsCause::Expired))
            }
            InvoiceKind::Stateless => {
                self.create_from_htlc(proposed);
                Ok(())
            }
        }
    }

    fn check_state(&self, invoice: &Invoice) -> Result<(), JoinRefusal> {
        let is_reserved =
            self.receiving.internal.is_reserved(&invoice.hash) && !planted(Mutant::InternalSharesInvoice);
        match invoice.state {
            InvoiceState::Open if is_reserved => Err(JoinRefusal::Details(DetailsCause::AlreadyPaid)),
            InvoiceState::Open if self.now.time_ms < invoice.terms.expires_at_ms => Ok(()),
            InvoiceState::Open | InvoiceState::Expired => Err(JoinRefusal::Details(DetailsCause::Expired)),
            InvoiceState::Canceled => Err(JoinRefusal::Details(DetailsCause::Canceled)),
            InvoiceState::Accepted
            | InvoiceState::Settling
            | InvoiceState::Settled
            | InvoiceState::Partial => Err(JoinRefusal::Details(DetailsCause::AlreadyPaid)),
        }
    }

    /// Checks an HTLC against the invoice's only set, below feature level 9: it must declare the same total, and fit.
    fn check_only_set(
        &self,
        invoice: &Invoice,
        proposed: &ProposedHtlc,
        most_msat: Msat,
    ) -> Result<(), JoinRefusal> {
        let too_much = || JoinRefusal::Details(DetailsCause::TooMuch);
        let set = invoice.set.as_ref();
        if set.is_some_and(|set| set.total_msat != proposed.total_msat) {
            return Err(JoinRefusal::Details(DetailsCause::WrongTotal));
        }
        let sum_msat = set.map_or(Msat::ZERO, |set| set.sum_msat);
        let sum_msat = sum_msat.checked_add(proposed.outgoing_amount_msat).ok_or_else(too_much)?;
        let parts = set.map_or(0, |set| set.parts.len());
        let parts_max = usize::try_from(self.cluster.settings.parts_per_set_max).unwrap_or(usize::MAX);
        if sum_msat > most_msat || parts >= parts_max {
            return Err(too_much());
        }
        Ok(())
    }
}

fn new_htlc(key: CircuitKey, session: SessionId, proposed: &ProposedHtlc) -> Htlc {
    Htlc {
        key,
        hash: proposed.hash,
        session,
        outgoing_amount_msat: proposed.outgoing_amount_msat,
        incoming_amount_msat: proposed.incoming_amount_msat,
        incoming_expiry: proposed.incoming_expiry,
        gone: false,
        on_chain: is_on_chain(proposed),
        verdict: None,
        final_state: FinalState::Open,
        decided_at_index: 0,
    }
}

/// Checks that the HTLC's total is between the expected amount and twice that amount, and returns that upper limit. The
/// expected amount is the invoice amount, or the total if the payer chooses the amount.
fn check_total(terms: &InvoiceTerms, proposed: &ProposedHtlc) -> Result<Msat, JoinRefusal> {
    let total_msat = proposed.total_msat;
    let backed = proposed.incoming_amount_msat >= proposed.outgoing_amount_msat;
    let chosen_by_payer = terms.amount_msat == Msat::ZERO;
    let base_msat = if chosen_by_payer { total_msat } else { terms.amount_msat };
    // If doubling overflows, no representable sum can exceed the limit.
    let most_msat = base_msat.checked_mul(2).unwrap_or(Msat(u64::MAX));
    let is_zero = proposed.outgoing_amount_msat == Msat::ZERO || total_msat == Msat::ZERO;
    if is_zero || !backed || total_msat < base_msat || total_msat > most_msat {
        return Err(JoinRefusal::Details(DetailsCause::WrongTotal));
    }
    Ok(most_msat)
}

/// Returns whether the HTLC is on chain, where it can only be settled, not failed.
pub(crate) fn is_on_chain(proposed: &ProposedHtlc) -> bool {
    proposed.on_chain || proposed.auto_fail_height >= proposed.incoming_expiry
}

/// Returns whether enough blocks remain to complete the set, decide, and finalize the settlement before LND's own
/// deadline.
fn has_enough_blocks(proposed: &ProposedHtlc, height: BlockHeight, margin_blocks: BlockHeight) -> bool {
    let incoming_min = height
        .saturating_add(LND_INTERCEPT_DELTA)
        .saturating_add(margin_blocks)
        .saturating_add(ACCEPT_SLACK_BLOCKS);
    let outgoing_min = height
        .saturating_add(BlockHeight::from(proposed.terms.min_final_cltv))
        .saturating_sub(MIN_FINAL_SLACK_BLOCKS);
    let outgoing_min = outgoing_min.saturating_add(if planted(Mutant::RefusesInTime) { 6 } else { 0 });
    proposed.incoming_expiry >= incoming_min && proposed.outgoing_expiry >= outgoing_min
}

/// Checks that the payment secret matches the invoice. For a stateless invoice the terms must match too, because the
/// secret is their only source.
fn check_secret(invoice: &Invoice, proposed: &ProposedHtlc) -> Result<(), JoinRefusal> {
    let same_terms = match invoice.terms.kind {
        InvoiceKind::Stateless => invoice.terms == proposed.terms,
        InvoiceKind::Stored | InvoiceKind::Hold => true,
    };
    if invoice.secret == proposed.secret && same_terms {
        Ok(())
    } else {
        Err(JoinRefusal::Details(DetailsCause::WrongSecret))
    }
}
