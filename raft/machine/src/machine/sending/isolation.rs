//! The rules for a hash that several applications send, from feature level 12 on.
//!
//! An application must not take another's payment for its own, so it gets a *refused payment*: a failed record that
//! only it can see. The cluster's lookups, events and totals omit that record, because the hash may be paid.

use super::SendingHandler;
use super::command::NewPayment;
use crate::machine::model::archive::ArchiveRecord;
use crate::machine::model::payment::{Failure, FailureReason, Outcome, OutgoingPayment};
use crate::types::{ApplicationId, Scope};

/// The effect of a `Start` command.
pub(super) enum StartVerdict {
    Proceed,
    Ignore,
    Refuse(&'static str),
}

impl SendingHandler<'_> {
    /// Judges an application's `Start`. `live` prevents a new payment, and `last_index` is the highest with the hash.
    pub(super) fn judge_owned_start(
        &self,
        owner: ApplicationId,
        live: Option<&OutgoingPayment>,
        last_index: u64,
        follows: u64,
    ) -> StartVerdict {
        let own_index = self.loaded.owned_payment.as_ref().map_or(0, |own| own.index);
        if own_index > follows {
            return StartVerdict::Ignore;
        }
        match live {
            Some(live) if live.is_trackable_in(Scope::Application(owner)) => StartVerdict::Ignore,
            Some(_) => StartVerdict::Refuse("another application has paid this hash or is paying it"),
            None if follows == own_index.max(last_index) => StartVerdict::Proceed,
            // The caller may have tracked the other payment to its failure, and refunded its user.
            None => StartVerdict::Refuse("another client sent this hash at the same time: send it again"),
        }
    }

    pub(super) fn refuse_payment(&mut self, new: &NewPayment, why: &str) {
        let payment = self.numbered_payment(new);
        let failure = Failure::new(FailureReason::Refused, why);
        let payment = self.ended_payment(payment, Outcome::Failed(failure));
        self.archived.push(ArchiveRecord::RefusedPayment(Box::new(payment)).into());
    }
}
