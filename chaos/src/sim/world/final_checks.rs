//! The final checks of a run: everything in flight must resolve, and the records of payers, LND nodes and replicas must
//! agree.

use super::environment::{Driver, Environment};
use super::{CHECK_INTERVAL, HEALED_WITHIN, World, blocks, direct_payments::is_own, firewall_checks};
use super::{invariants::InvariantChecker, jamming_peers::with_junk_detached};
use super::{settlements::SettlementChecker, state_replay};
use crate::ledger::{ClusterView, HtlcView, LndView, PartOutcome, PartRecord, PaymentRecord, check};
use crate::sim::host::{CrashKind, HostClock};
use crate::sim::{coverage::Condition, lnd::LndHost, payments::ReplicaViews, sending::OwnPayments};
use mux_proto::lndsim::v1::HtlcEntry;
use mux_raft::consensus::Consensus as _;
use mux_raft::machine::State;
use mux_raft::machine::level::SINCE;
use mux_raft::machine::model::InvoiceState;
use rand::RngExt as _;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The time limit for all payments to resolve after the faults have ended. It covers payer retries, HTLC set timeouts
/// and on-chain resolution.
const REST_WITHIN: Duration = Duration::from_secs(240);

/// The batch size and intervals for mining while channels are closing or HTLCs are not final. While a decided HTLC set
/// is not final, blocks come one at a time, so that a single batch cannot both confirm a close and expire its HTLC.
/// Mining must continue, because a channel whose peer stops signing is closed only when an expiry is near.
const BLOCKS: u32 = 12;
const BLOCKS_EVERY: Duration = Duration::from_secs(2);
const A_BLOCK_EVERY: Duration = Duration::from_millis(500);

/// The time limit for reading the invoices from all replicas.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// The time limit for subscribers to receive all events.
const EVENTS_WITHIN: Duration = Duration::from_secs(60);

impl World {
    pub(super) fn run_final_checks(&mut self) {
        let (deadline, mut mined) = (self.env.now + REST_WITHIN, self.env.now);
        loop {
            self.run_for(CHECK_INTERVAL);
            if !self.env.is_fine() {
                return;
            }
            let Err(missing) = check_idle(&self.env, &self.checker) else { break };
            if self.env.now > deadline {
                let held = self.env.lnds.iter().flat_map(held_at).collect::<Vec<_>>();
                return self.env.violated(format!(
                    "the cluster is not idle {REST_WITHIN:?} after convergence: {missing}; pending HTLCs: {held:?}"
                ));
            }
            let undone = self.settlements.unsettled().next().is_some();
            let (blocks, every) = if undone { (1, A_BLOCK_EVERY) } else { (BLOCKS, BLOCKS_EVERY) };
            let wait = undone
                || self.env.any_on_chain()
                || only_forgotten_are_left(&self.env)
                || only_lost_holds_are_left(&self.env);
            if wait && self.env.now.since(mined) >= every {
                mined = self.env.now;
                blocks::mine(&self.env, &self.backends, blocks);
            }
        }
        self.env.log(format_args!("the cluster is idle"));
        let (paid, nodes) = (self.env.payments.paid_after_recovery(), self.env.lnds.len());
        if paid < nodes {
            let why = self.env.payments.problems();
            let text =
                format!("payments settled through only {paid} of {nodes} nodes after convergence: {why:?}");
            return self.env.violated(text);
        }
        firewall_checks::check_firewalls(self);
        let Some(newest) = self.compare_records() else { return };
        wait_for_events(self, newest);
        self.check_state_after_restart();
        self.env.report(self.env.payments.check(newest));
    }

    /// Compares the records of payers, LND nodes and replicas. Returns the newest event's sequence number, or `None` if
    /// the comparison could not be made.
    fn compare_records(&mut self) -> Option<u64> {
        self.env.payers.request_replica_views();
        let deadline = self.env.now + READ_TIMEOUT;
        let books = loop {
            self.run_for(CHECK_INTERVAL);
            if !self.env.is_fine() {
                return None;
            }
            if let Some(books) = self.env.payments.take_replica_views() {
                break books;
            }
            if self.env.now > deadline {
                self.env.violated(format!(
                    "could not read the invoices from all replicas within {READ_TIMEOUT:?}"
                ));
                return None;
            }
        };
        self.env.log(format_args!("read the invoices from all replicas"));
        self.converge_again()?;
        state_replay::compare_states(&self.env);
        check_offer_details(&self.env);
        state_replay::replay_everything(&self.env, &self.checker);
        let newest =
            self.env.replicas().map(|seen| seen.read(|state| state.receiving.event_sequence())).max();
        let mut view = view(&self.env, &self.checker, &self.settlements, books);
        let mut payments = self.env.payments.ledger().snapshot();
        self.settlements.add_coverage(&payments, &view.lnds, &self.env.coverage);
        self.env.coverage.met_times(Condition::FinalUnheard, self.outages.count_dropped(&view.lnds));
        if let Some(since_ms) = self.firewall.enforced_since_ms {
            firewall_checks::excuse_refused_forwards(&self.env, &self.availability, since_ms, &mut view.lnds);
        }
        self.availability.check(&self.env, &payments, &with_junk_detached(&view.lnds));
        let decided = |hash: &[u8]| self.settlements.is_decided(hash);
        let claimed = exclude_claimed(&mut view, &mut payments, decided);
        self.env.coverage.met_times(Condition::FailedAndClaimed, claimed);
        let mut told = BTreeSet::new();
        for violation in check::check(&payments, &view) {
            trace_invoice(&self.env, &violation.evidence, &payments, &view, &mut told);
            self.env.violated(format!("{}: {}", violation.rule, violation.evidence));
        }
        newest
    }

    /// Waits for convergence again, because the Raft log keeps growing while the invoices are read.
    fn converge_again(&mut self) -> Option<()> {
        let deadline = self.env.now + HEALED_WITHIN;
        loop {
            let Err(why) = self.checker.converged(&self.env.hosts) else { return Some(()) };
            if self.env.now >= deadline {
                self.env.violated(format!(
                    "the cluster did not converge within {HEALED_WITHIN:?} of the final invoice reads: {why}"
                ));
            }
            if !self.env.is_fine() {
                return None;
            }
            // Check every tick, because on a slow network the applied indices are equal only briefly.
            self.run_for(self.env.swarm.tick());
        }
    }

    /// Restarts a random replica and compares states as soon as another replica has the same applied index.
    fn check_state_after_restart(&mut self) {
        if !self.env.is_fine() {
            return;
        }
        let at = self.faults.rng.random_range(0..self.env.hosts.len());
        let before = self.env.applied_by(at).unwrap_or(0);
        supervisor!(self).end_process(at, CrashKind::Killed);
        supervisor!(self).start(at);
        let deadline = self.env.now + HEALED_WITHIN;
        while self.env.is_fine() {
            self.run_for(CHECK_INTERVAL);
            let now = self.env.applied_by(at).filter(|index| *index >= before);
            let with = |index| {
                (0..self.env.hosts.len())
                    .any(|other| other != at && self.env.applied_by(other) == Some(index))
            };
            if now.is_some_and(with) {
                return state_replay::compare_states(&self.env);
            }
            if self.env.now >= deadline {
                let (id, now) = (self.env.hosts[at].id(), now.unwrap_or(0));
                return self.env.violated(format!(
                    "replica {id} restarted at entry {before} and did not catch up within {HEALED_WITHIN:?}: it is at entry {now}"
                ));
            }
        }
    }
}

/// Waits until the subscribers and the webhook receiver have received every event up to `newest`, or until the time
/// limit.
fn wait_for_events(driver: &mut impl Driver, newest: u64) {
    let deadline = driver.env().now + EVENTS_WITHIN;
    while driver.env().now < deadline && driver.env().is_fine() {
        if driver.env().payments.events_seen() >= newest && driver.env().payments.told(newest) {
            break;
        }
        driver.run_for(CHECK_INTERVAL);
    }
    driver.env().coverage.met_times(Condition::ToldAgain, driver.env().payments.told_again());
}

fn check_offer_details(env: &Environment) {
    for hash in env.blinded.hashes() {
        let found = env.replicas().filter_map(|seen| seen.replica.state().find_invoice(&hash).ok()?);
        found.filter_map(|found| env.blinded.check(&found.invoice)).for_each(|text| env.violated(text));
    }
}

fn check_idle(env: &Environment, checker: &InvariantChecker) -> Result<(), String> {
    let payments = env.payments.in_flight();
    if payments > 0 {
        return Err(format!("{payments} payments are in flight"));
    }
    for lnd in &env.lnds {
        let alias = lnd.alias();
        let node = lnd.running().ok_or_else(|| format!("{alias} is not running"))?;
        let answered = node.state().mailbox_packets;
        // Count unresolved HTLCs in the ledger. The node's own count can be too high: an undecided on-chain HTLC
        // gets no response, so the node counts it as held even after it is resolved.
        let held = node.ledger().htlcs.iter().filter(|htlc| htlc.outcome.is_none()).count();
        if held > 0 || answered > 0 {
            return Err(format!("{alias} has {held} unresolved HTLCs and {answered} queued responses"));
        }
    }
    if env.any_on_chain() {
        return Err("a channel is still being resolved on chain".into());
    }
    checker.converged(&env.hosts)?;
    if !env.payments.has_webhook() && may_have_webhooks(env) {
        return Err("the webhook is not registered yet".into());
    }
    let newest = env.replicas().map(|seen| {
        seen.read(|state| {
            let in_flight =
                |state: InvoiceState| matches!(state, InvoiceState::Accepted | InvoiceState::Settling);
            let busy = state.receiving.invoices_after(0).find(|invoice| in_flight(invoice.state));
            // LND may have resolved all parts of an incomplete HTLC set without the cluster knowing yet.
            let busy = busy.or_else(|| state.receiving.undecided_sets().next());
            (
                state.receiving.event_sequence(),
                busy.map(|invoice| format!("invoice {} is {:?}", invoice.hash, invoice.state)),
            )
        })
    });
    for (sequence, busy) in newest {
        if let Some(busy) = busy {
            return Err(busy);
        }
        let seen = env.payments.events_seen();
        // Allow for a few events in flight, because unpaid invoices keep expiring.
        if seen + EVENTS_BEHIND_MAX < sequence {
            return Err(format!("subscribers have received only {seen} of {sequence} events"));
        }
    }
    Ok(())
}

/// Returns whether all replicas are at a feature level that supports webhooks.
fn may_have_webhooks(env: &Environment) -> bool {
    env.replicas().all(|seen| seen.read(State::feature_level) >= SINCE.clients)
}

/// Returns whether there are unresolved HTLCs and only new blocks can resolve them.
fn only_forgotten_are_left(env: &Environment) -> bool {
    let open: Vec<HtlcEntry> = env.htlcs().filter(|htlc| htlc.outcome.is_none()).collect();
    let forgotten = open.iter().any(|htlc| htlc.never_offered_again);
    env.coverage.met_if(Condition::NeverDelivered, forgotten);
    forgotten && only_blocks_resolve(&open)
}

/// Returns whether no payment is in flight but a hold invoice is still ACCEPTED. A hold invoice that lost all its
/// parts stays ACCEPTED until its block deadline.
fn only_lost_holds_are_left(env: &Environment) -> bool {
    let has_hold = |state: &State| {
        state.receiving.accepted_sets().any(|invoice| state.sets().is_committed(&invoice.hash))
    };
    env.payments.in_flight() == 0 && env.ahead().is_some_and(|seen| seen.read(has_hold))
}

/// Writes everything known about the invoice in a violation to the trace, for debugging.
fn trace_invoice(
    env: &Environment,
    evidence: &str,
    payments: &[PaymentRecord],
    view: &ClusterView,
    told: &mut BTreeSet<usize>,
) {
    for (number, payment) in payments.iter().enumerate() {
        let hash = payment.order.hash;
        if !evidence.contains(&hash.to_string()) || !told.insert(number) {
            continue;
        }
        env.log(format_args!("payment {number}: {payment:?}"));
        let of_it = |htlc: &&HtlcEntry| htlc.payment_hash.as_ref() == hash.0;
        for lnd in &view.lnds {
            for htlc in lnd.htlcs.iter().filter(of_it) {
                // Omit the HTLC's outcome, which contains the preimage.
                let HtlcEntry { chan_id, htlc_id, added_unix_ms, offers, answers, r#final: end, .. } = htlc;
                let stage = htlc.stage();
                env.log(format_args!(
                    "{} {chan_id}/{htlc_id} added at {added_unix_ms}: {stage:?}, delivered {offers} times, {answers:?}, {end:?}",
                    lnd.alias
                ));
            }
        }
        for replica in &view.replicas {
            let known = replica.invoices.get(&hash);
            env.log(format_args!("{}: {known:?}", replica.name));
        }
    }
}

fn view(
    env: &Environment,
    checker: &InvariantChecker,
    settlements: &SettlementChecker,
    mut replicas: ReplicaViews,
) -> ClusterView {
    for (books, host) in replicas.iter_mut().zip(&env.hosts) {
        let Some(seen) = host.replica() else { continue };
        let (index, hash) = seen.read(|state| (state.applied().index, state.chain_hash()));
        books.state_hashes = BTreeMap::from([(index, hash.to_vec())]);
        for (hash, invoice) in &mut books.invoices {
            if let Some(at) = settlements.decided_at(hash) {
                invoice.seen_decided_ms = HostClock::wall_at(at);
                let entries = settlements.decided_by(hash);
                let proposed = entries.and_then(|entries| checker.first_durable(entries));
                invoice.proposed_ms = HostClock::wall_at(proposed.unwrap_or(at));
            }
        }
    }
    // The invoices that applications pay too have their own check.
    let shared = env.own.as_ref().map(OwnPayments::amounts).unwrap_or_default();
    let lnds = env.lnds.iter().filter_map(|lnd| {
        let mut ledger = lnd.running()?.ledger();
        ledger.htlcs.retain(|htlc| !is_own(htlc) && shared.keys().all(|hash| hash.0 != *htlc.payment_hash));
        let (alias, node) = (lnd.alias().to_owned(), lnd.node());
        Some(LndView { alias, node, htlcs: ledger.htlcs, complaints: ledger.complaints })
    });
    ClusterView { replicas, lnds: lnds.collect() }
}

/// Returns whether only new blocks can resolve these HTLCs: each belongs to a payment with a part that LND will never
/// replay.
fn only_blocks_resolve(open: &[HtlcEntry]) -> bool {
    let forgotten = open.iter().filter(|htlc| htlc.never_offered_again);
    let payments: BTreeSet<&[u8]> = forgotten.map(|htlc| htlc.payment_hash.as_ref()).collect();
    open.iter().all(|htlc| payments.contains(htlc.payment_hash.as_ref()))
}

/// Describes a node's unresolved HTLCs for a violation message.
fn held_at(lnd: &LndHost) -> Vec<String> {
    let held = |htlc: HtlcEntry| {
        let (stage, seen) = (
            htlc.stage(),
            (htlc.offers, htlc.answers.len(), htlc.outcome.is_some(), htlc.never_offered_again),
        );
        format!(
            "{} {}/{} of {}: {stage:?}, (deliveries, responses, resolved, never replayed) = {seen:?}",
            lnd.alias(),
            htlc.chan_id,
            htlc.htlc_id,
            hex::encode(&htlc.payment_hash)
        )
    };
    let htlcs = lnd.running().map(|node| node.ledger().htlcs).unwrap_or_default();
    htlcs.into_iter().filter(|htlc| htlc.r#final.is_none()).map(held).collect()
}

/// Excludes the HTLCs that LND claimed on chain without a settle decision, and returns their number.
///
/// An LND node that learns a preimage claims every on-chain HTLC with that hash, including those that the cluster
/// failed or has not answered (such as a second payment whose FAIL never reached the peer). The cluster cannot prevent
/// this and does not report these funds. Such HTLCs are removed from the node's and the payer's records, as are
/// payments with no other settled part.
///
/// An HTLC is kept if nothing was decided for its hash, because there was no preimage to learn. It is also kept if the
/// decision includes it, even if LND learned the preimage from another part first.
fn exclude_claimed(
    view: &mut ClusterView,
    payments: &mut Vec<PaymentRecord>,
    decided: impl Fn(&[u8]) -> bool,
) -> u64 {
    let named = |part: &&HtlcView| part.verdict == "settle";
    let sets = view.replicas.iter().flat_map(|replica| replica.invoices.values());
    let parts = sets.flat_map(|invoice| invoice.htlcs.iter().filter(named));
    let named: BTreeSet<_> = parts.map(|part| (part.front.clone(), part.chan_id, part.htlc_id)).collect();
    let mut claimed = BTreeSet::new();
    for lnd in &mut view.lnds {
        lnd.htlcs.retain(|htlc| {
            let on_chain = htlc.r#final.is_some_and(|end| end.settled && !end.offchain);
            let not_settled = htlc.answers.iter().all(|answer| answer.action != "SETTLE")
                && !named.contains(&(lnd.node.0.to_vec(), htlc.chan_id, htlc.htlc_id));
            let claims = on_chain && not_settled && decided(&htlc.payment_hash);
            if claims {
                claimed.insert((lnd.node, htlc.chan_id, htlc.htlc_id));
            }
            !claims
        });
    }
    payments.retain_mut(|payment| {
        let sent = payment.parts.len();
        let is_claimed = |part: &PartRecord| claimed.contains(&(part.front, part.chan_id, part.htlc_id));
        payment.parts.retain(|part| !is_claimed(part));
        let is_settled = |part: &PartRecord| matches!(part.end, Some(PartOutcome::Settled { .. }));
        payment.parts.len() == sent || payment.parts.iter().any(is_settled)
    });
    u64::try_from(claimed.len()).unwrap_or(u64::MAX)
}

/// The number of events by which subscribers may lag in [`check_idle`].
const EVENTS_BEHIND_MAX: u64 = 3;

#[cfg(test)]
mod tests;
