//! What holds for outgoing payments between any two entries.

use super::Sending;

impl Sending {
    pub(crate) fn check_invariants(&self) {
        for payment in self.payments_in_flight() {
            let ended = payment.attempts.iter().take_while(|attempt| attempt.failure.is_some()).count();
            let is_last_open = payment.end.is_none() && payment.attempts.len().checked_sub(ended) == Some(1);
            assert!(is_last_open, "a payment in flight has one open attempt, its last: {payment:?}");
        }
        let mut keys = Vec::from_iter(self.payments_in_flight().filter_map(|one| Some(one.details.key?.id)));
        keys.sort_unstable();
        assert!(keys.is_sorted_by(|one, next| one < next), "a key has at most one payment in flight");
        let canceled = self.payments_in_flight().filter(|payment| self.is_payment_canceled(payment));
        assert_eq!(canceled.count(), self.canceled.len(), "only a payment in flight is marked as canceled");
    }
}
