//! The final checks of outgoing payments: every payment ends, and the applications and the front nodes agree on all of
//! them.

use super::environment::{Driver, Environment};
use super::{CHECK_INTERVAL, World, lnd_faults, sending_faults};
use crate::check::sending::{Payout, SendHistory};
use crate::sim::coverage::{Condition, Coverage};
use crate::sim::{lnd::LndHost, sending::SendingWorkload};
use mux_raft::machine::sending::{Attempt, FailureReason, Outcome, OutgoingPayment};
use mux_raft::types::PaymentHash;
use std::collections::BTreeSet;
use std::time::Duration;

/// The time limit for all outgoing payments to end. It covers a delayed request, its cutoff, and further attempts whose
/// HTLCs the network holds.
const END_WITHIN: Duration = Duration::from_secs(300);

/// The time after which the operator restarts a node whose open payments have no HTLC, as the alarm advises.
const RESTART_AFTER: Duration = Duration::from_secs(5);

impl World {
    pub(super) fn check_sending(&mut self) {
        let Some(sending) = self.env.sending.clone() else { return };
        let unfinished = self.await_payments(&sending).err();
        if !self.env.is_fine() {
            return;
        }
        let (history, payouts) = (sending.history(), payouts(&self.env.lnds, &self.env.coverage));
        let mut problems = self.env.keyed.as_ref().map(|keyed| keyed.check(&payouts)).unwrap_or_default();
        problems.extend(match self.env.own.as_ref().zip(self.env.ahead()) {
            Some((own, seen)) => own.check(&seen.replica.cell(), &self.env.lnds, payouts),
            None => history.check(&payouts),
        });
        match unfinished.map_or_else(|| outgoing_payments(&self.env), Err) {
            Ok(payments) => {
                problems.extend(find_repeats(&payments, sending.trap.requests()));
                problems.extend(find_dropped_reports(&self.env, &payments));
                note_sending_coverage(&self.env, &history, &payments);
            }
            Err(problem) => problems.push(problem),
        }
        self.env.report(problems);
    }

    fn await_payments(&mut self, sending: &SendingWorkload) -> Result<(), String> {
        (0..self.env.lnds.len()).for_each(|at| sending_faults::restore_paying(&self.env, at));
        // LND refuses the requests of a replica whose clock is behind.
        for host in self.env.hosts.iter_mut().filter(|host| host.wall_offset_ms() != 0) {
            host.set_wall_offset_ms(0);
            self.stability.record_disturbance(self.env.now);
        }
        let deadline = self.env.now + END_WITHIN;
        let mut last_progress = vec![self.env.now; self.env.lnds.len()];
        while self.env.is_fine() {
            self.run_for(CHECK_INTERVAL);
            let mut state = self.checker.converged(&self.env.hosts).and_then(|()| sending.check_idle());
            for (at, last_progress) in last_progress.iter_mut().enumerate() {
                let node = self.env.lnds[at].running().map(|node| node.payouts()).unwrap_or_default();
                if node.open_payments + node.delayed_requests > 0 {
                    state =
                        Err(format!("{} has open payments or delayed requests", self.env.lnds[at].alias()));
                }
                if node.open_payments == node.htlcs_in_flight {
                    *last_progress = self.env.now;
                } else if self.env.now.since(*last_progress) > RESTART_AFTER {
                    *last_progress = self.env.now + RESTART_AFTER;
                    self.env.log_lnd(at, format_args!("is restarted because a payment stays INITIATED"));
                    self.env.coverage.met(Condition::SendAbandoned);
                    lnd_faults::restart_twice(&self.env, &mut self.faults, at, false);
                }
            }
            let ahead = self.env.ahead();
            let open =
                ahead.and_then(|seen| seen.read(|state| state.sending.payments_in_flight().next().cloned()));
            match open.map_or(state, |payment| Err(format!("{payment:?} is in flight"))) {
                Ok(()) => break,
                Err(why) if self.env.now > deadline => {
                    return Err(format!(
                        "outgoing payments did not end within {END_WITHIN:?} without faults: {why}"
                    ));
                }
                Err(_) => {}
            }
        }
        Ok(())
    }
}

/// Returns all money that has left the front nodes for the cluster.
pub(super) fn payouts(lnds: &[LndHost], coverage: &Coverage) -> Vec<Payout> {
    let mut all = Vec::new();
    for lnd in lnds {
        let node = lnd.running().map(|node| node.payouts()).unwrap_or_default();
        coverage.met_times(Condition::SendExpired, node.refused_requests.into());
        all.extend(node.payouts.into_iter().filter(|payout| !payout.is_foreign).map(|payout| Payout {
            node: lnd.alias().to_owned(),
            hash: PaymentHash::try_from(payout.payment_hash.as_ref()).expect("a hash should have 32 bytes"),
            amount_msat: payout.amount_msat,
            fee_msat: payout.fee_msat,
            sent_ms: payout.sent_unix_ms,
        }));
    }
    all
}

/// Reads every outgoing payment from a replica, including the failed ones whose hash was sent again.
fn outgoing_payments(env: &Environment) -> Result<Vec<OutgoingPayment>, String> {
    let seen = env.ahead().ok_or("no replica is running")?;
    let events = seen.replica.cell().payment_events(1..=u64::MAX, false, usize::MAX);
    let events = events.map_err(|error| format!("cannot read the outgoing payments: {error:?}"))?;
    Ok(events
        .into_iter()
        .filter(|(number, payment)| *number == payment.index)
        .map(|(_, payment)| payment)
        .collect())
}

fn note_sending_coverage(env: &Environment, history: &SendHistory, payments: &[OutgoingPayment]) {
    for payment in payments {
        let is_paid = payment.success().is_some();
        let nodes: BTreeSet<_> = payment.attempts.iter().map(|attempt| attempt.request.node).collect();
        let failures = payment.attempts.iter().filter_map(|attempt| attempt.failure.as_ref());
        let had = |reason| failures.clone().any(|failure| failure.reason == reason);
        let failed_with =
            |reason| matches!(payment.outcome(), Some(Outcome::Failed(failure)) if failure.reason == reason);
        let was_refunded = history.refunds_for(payment.hash).next().is_some();
        for (condition, is_met) in [
            (Condition::SendSucceeded, is_paid),
            (Condition::SendThroughProxy, is_paid && env.swarm.lnds.proxies),
            (Condition::SendRerouted, is_paid && nodes.len() > 1),
            (Condition::SendAfterRefund, is_paid && was_refunded),
            (Condition::SendFenced, had(FailureReason::Fenced)),
            (Condition::SendCanceled, had(FailureReason::Canceled)),
            (Condition::SendForeign, payment.success().is_some_and(|paid| paid.is_foreign)),
            (Condition::SendTracksReport, payment.attempts.iter().any(|one| one.request.only_tracks())),
            (Condition::SendOverBudget, failed_with(FailureReason::OverBudget)),
            (Condition::SendCanceledByCaller, failed_with(FailureReason::CanceledByCaller)),
        ] {
            env.coverage.met_if(condition, is_met);
        }
    }
}

/// Checks that a payment which tracked another client's success has not failed or gone on to another node.
fn find_dropped_reports(env: &Environment, payments: &[OutgoingPayment]) -> Vec<String> {
    let mut problems = Vec::new();
    for lnd in &env.lnds {
        let foreign =
            lnd.running().into_iter().flat_map(|node| node.payouts().payouts).filter(|one| one.is_foreign);
        let paid: BTreeSet<_> = foreign.map(|payout| payout.payment_hash).collect();
        let is_dropped = |one: &Attempt| {
            one.request.node == lnd.node() && one.request.only_tracks() && one.failure.is_some()
        };
        let dropped = payments
            .iter()
            .filter(|one| paid.contains(&one.hash.0[..]) && one.attempts.iter().any(is_dropped));
        problems
            .extend(dropped.map(|one| {
                format!("{} went on although {} had reported its payment", one.hash, lnd.alias())
            }));
    }
    problems
}

/// Checks that a send call started at most one payment, and that an attempt made at most one request.
fn find_repeats(payments: &[OutgoingPayment], requests: usize) -> Vec<String> {
    let mut calls = BTreeSet::new();
    let repeated = payments.iter().filter(|payment| !calls.insert(payment.id));
    let repeated = repeated.map(|payment| format!("one send call for {} started two payments", payment.hash));
    let attempts = payments
        .iter()
        .flat_map(|payment| &payment.attempts)
        .filter(|one| !one.request.only_tracks())
        .count();
    let excess = (requests > attempts)
        .then(|| format!("the replicas sent {requests} requests for {attempts} attempts"));
    repeated.chain(excess).collect()
}
