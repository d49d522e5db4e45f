//! Takes over the attempts that stay open, raises the alarm for those in doubt, and exports the metrics.
//!
//! Every replica tracks every attempt that it finds open at two consecutive ticks. The first one to prove its end
//! commits it.

use super::timers::{DOUBT_AFTER, PAUSE_MIN, TICK};
use super::{Obstacle, Sender};
use mux_proto::lnrpc::HtlcAttempt;
use mux_proto::lnrpc::htlc_attempt::HtlcStatus;
use mux_raft::machine::sending::{AttemptRequest, AttemptTag, SendingCommand};
use mux_raft::machine::{Command, State};
use mux_raft::types::Msat;
use mux_raft::types::{PaymentHash, Scope};
use muxd_common::task;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The attempts that this replica tracks.
#[derive(Default)]
pub(super) struct TrackedAttempts {
    tracked: BTreeMap<AttemptTag, TrackedAttempt>,
    /// The attempts that were open and untracked at the last tick.
    new: BTreeSet<AttemptTag>,
    last_tick: Option<Instant>,
    resumed_at: Option<Instant>,
    /// The number of times that the HTLCs of any attempt have changed.
    version: u64,
}

struct TrackedAttempt {
    hash: PaymentHash,
    closed: CancellationToken,
    canceled: CancellationToken,
    has_record: bool,
    /// Since when, and why, LND has not confirmed that an HTLC is in flight.
    unconfirmed: Option<(Instant, String)>,
    is_reported: bool,
    /// The HTLCs in LND's record, and [`TrackedAttempts::version`] at their last change, or 0 if they are not shown.
    htlcs: Vec<HtlcAttempt>,
    version: u64,
}

impl TrackedAttempt {
    fn doubt(&self) -> Option<&String> {
        self.unconfirmed.as_ref().filter(|(since, _)| since.elapsed() >= DOUBT_AFTER).map(|(_, why)| why)
    }
}

impl TrackedAttempts {
    /// Registers an attempt, and returns a token that is cancelled once the attempt has ended.
    pub(super) fn track(&mut self, hash: PaymentHash, tag: AttemptTag) -> CancellationToken {
        let watch = self.tracked.entry(tag).or_insert_with(|| TrackedAttempt {
            hash,
            closed: CancellationToken::new(),
            canceled: CancellationToken::new(),
            has_record: false,
            unconfirmed: Some((Instant::now(), "the front node has not answered".into())),
            is_reported: false,
            htlcs: Vec::new(),
            version: 0,
        });
        watch.closed.clone()
    }

    /// Returns a token that is cancelled once the caller of the attempt's payment has canceled it.
    pub(super) fn canceled(&self, tag: AttemptTag) -> CancellationToken {
        self.tracked.get(&tag).map(|watch| watch.canceled.clone()).unwrap_or_default()
    }

    /// Returns whether LND has had a record with the tag.
    pub(super) fn has_record(&self, tag: AttemptTag) -> bool {
        self.tracked.get(&tag).is_some_and(|watch| watch.has_record)
    }

    /// Notes whether LND has a record with the tag, and returns whether it ever had one.
    pub(super) fn note_record(&mut self, tag: AttemptTag, has_record: bool) -> bool {
        // An attempt that is no longer tracked has ended, and the answer is irrelevant.
        self.tracked.get_mut(&tag).is_none_or(|watch| {
            watch.has_record |= has_record;
            watch.has_record
        })
    }

    pub(super) fn note_htlcs(&mut self, tag: AttemptTag, htlcs: &[HtlcAttempt], are_shown: bool) {
        if let Some(watch) = self.tracked.get_mut(&tag).filter(|watch| watch.htlcs != htlcs) {
            self.version += 1;
            (watch.htlcs, watch.version) = (htlcs.to_vec(), if are_shown { self.version } else { 0 });
        }
    }

    /// Returns the outgoing channel of each HTLC that an attempt has in flight.
    pub(super) fn first_hops(&self, tag: AttemptTag) -> impl Iterator<Item = u64> {
        let htlcs = self.tracked.get(&tag).into_iter().flat_map(|watch| &watch.htlcs);
        let in_flight = htlcs.filter(|htlc| htlc.status() == HtlcStatus::InFlight);
        in_flight.filter_map(|htlc| Some(htlc.route.as_ref()?.hops.first()?.chan_id))
    }

    pub(super) const fn version(&self) -> u64 {
        self.version
    }

    pub(super) fn htlcs_since(&self, tag: AttemptTag, version: u64) -> Option<(u64, Vec<HtlcAttempt>)> {
        let watch = self.tracked.get(&tag).filter(|watch| watch.version > version)?;
        let mut htlcs = watch.htlcs.clone();
        htlcs.iter_mut().for_each(super::records::hide_paying_node);
        Some((watch.version, htlcs))
    }

    pub(super) fn changed_since(&self, version: u64) -> Vec<PaymentHash> {
        self.tracked.values().filter(|watch| watch.version > version).map(|watch| watch.hash).collect()
    }

    pub(super) fn confirm(&mut self, tag: AttemptTag) {
        if let Some(watch) = self.tracked.get_mut(&tag) {
            watch.unconfirmed = None;
        }
    }

    pub(super) fn doubt(&mut self, tag: AttemptTag, why: &str) {
        if let Some(watch) = self.tracked.get_mut(&tag) {
            let since = watch.unconfirmed.as_ref().map_or_else(Instant::now, |(since, _)| *since);
            watch.unconfirmed = Some((since, why.to_owned()));
        }
    }
}

impl Sender {
    /// Does the periodic work. Call it once per second.
    pub fn tick(self: &Arc<Self>) {
        let now = Instant::now();
        let mut watches = self.watches.lock();
        if watches.last_tick.replace(now).is_some_and(|last| now - last > PAUSE_MIN) {
            watches.resumed_at = Some(now);
        }
        // The state is read under the lock, so it includes every attempt that a task has registered.
        let open = self.read(open_attempts);
        watches.tracked.retain(|tag, watch| {
            if !open.contains_key(tag) {
                watch.closed.cancel();
            }
            open.contains_key(tag)
        });
        let earlier = std::mem::take(&mut watches.new);
        for (tag, (hash, request, is_seen)) in open {
            match watches.tracked.get_mut(&tag) {
                Some(watch) => self.check(watch, &request, is_seen),
                None if earlier.contains(&tag) => {
                    let this = Arc::clone(self);
                    let drive = Box::pin(async move { this.drive(hash, request, None).await });
                    task::spawn(self.stop.clone().run_until_cancelled_owned(drive));
                }
                None => drop(watches.new.insert(tag)),
            }
        }
        drop(watches);
        self.notify_canceled();
        self.start_probes();
        self.export_metrics();
        self.reconcile_if_safe();
    }

    fn check(&self, watch: &mut TrackedAttempt, request: &AttemptRequest, is_seen: bool) {
        if watch.has_record && !is_seen {
            let command =
                Command::Sending(Box::new(SendingCommand::NoteSeen { hash: watch.hash, tag: request.tag }));
            let consensus = Arc::clone(&self.consensus);
            // The next tick repeats a proposal that fails.
            task::spawn(async move { consensus.propose(command, None).await });
        }
        if let Some(why) = watch.doubt().filter(|_| !watch.is_reported) {
            tracing::error!(
                payment_hash = %watch.hash,
                front_node = %self.alias(&request.node),
                "ALARM: an outgoing payment is in doubt: {why}. It stays IN_FLIGHT until the front node reports its \
                 outcome or you run `muxcli payment resolve`"
            );
        }
        watch.is_reported = watch.doubt().is_some();
    }

    /// Returns the payments in doubt, each with the reason.
    pub fn doubts(&self) -> BTreeMap<PaymentHash, String> {
        let (internal, watches) = (self.internal_doubts(), self.watches.lock());
        internal
            .chain(watches.tracked.values().filter_map(|watch| Some((watch.hash, watch.doubt()?.clone()))))
            .collect()
    }

    /// Returns whether a request that arrives now may have waited in a socket while the process was paused.
    pub(super) fn was_just_paused(&self) -> bool {
        let watches = self.watches.lock();
        watches.last_tick.is_some_and(|last| last.elapsed() > PAUSE_MIN)
            || watches.resumed_at.is_some_and(|resumed| resumed.elapsed() < TICK)
    }

    #[expect(clippy::cast_precision_loss, reason = "gauges are floating-point numbers")]
    fn export_metrics(&self) {
        metrics::gauge!("mux_outgoing_payments_in_doubt").set(self.doubts().len() as f64);
        metrics::gauge!("mux_outgoing_needs_reconciliation")
            .set(f64::from(u8::from(self.needs_reconciliation())));
        let availability = self.availability(Scope::Cluster);
        metrics::gauge!("mux_outgoing_largest_payment_msat").set(availability.largest_payment_msat() as f64);
        let stalled = availability.payers.iter().filter(|payer| payer.obstacle == Some(Obstacle::Stalled));
        metrics::gauge!("mux_outgoing_stalled_nodes").set(stalled.count() as f64);
        self.read(|state| {
            let totals = state.sending.sending_totals();
            metrics::counter!("mux_outgoing_payments_total", "result" => "succeeded")
                .absolute(totals.succeeded);
            metrics::counter!("mux_outgoing_payments_total", "result" => "failed").absolute(totals.failed);
            metrics::counter!("mux_outgoing_sent_msat_total").absolute(totals.sent_msat);
            metrics::counter!("mux_outgoing_fees_msat_total").absolute(totals.fees_msat);
            let (internal, Msat(internal_msat)) = state.receiving.internal_totals();
            metrics::counter!("mux_internal_payments_total").absolute(internal);
            metrics::counter!("mux_internal_paid_msat_total").absolute(internal_msat);
            metrics::gauge!("mux_outgoing_payments_in_flight")
                .set(state.sending.payments_in_flight().len() as f64);
            let oldest_ms = state.sending.payments_in_flight().map(|payment| payment.created_at_ms).min();
            let age_ms = oldest_ms.map_or(0, |created_ms| state.time_ms().saturating_sub(created_ms));
            metrics::gauge!("mux_outgoing_oldest_in_flight_seconds").set(age_ms as f64 / 1e3);
            // A deleted budget is exported once more, which sets its gauges to 0.
            let budgets = state.sending.budgets();
            let earlier =
                std::mem::replace(&mut *self.exported_budgets.lock(), budgets.keys().copied().collect());
            for id in budgets.keys().chain(earlier.iter().filter(|id| !budgets.contains_key(*id))) {
                let spent = budgets.get(id).map(|budget| budget.spent_msat(state.time_ms()));
                let used = spent.map_or(0, |spent| spent.saturating_add(state.sending.reserved_msat(*id)));
                let day_max = state.active_budget(*id).map_or(0, |budget| budget.limits.day_max_msat.0);
                metrics::gauge!("mux_budget_used_msat", "root_key" => id.to_string()).set(used as f64);
                metrics::gauge!("mux_budget_day_max_msat", "root_key" => id.to_string()).set(day_max as f64);
            }
        });
    }
}

/// Returns each open attempt's payment hash and request, and whether the Raft log says that LND has its record.
fn open_attempts(state: &State) -> BTreeMap<AttemptTag, (PaymentHash, AttemptRequest, bool)> {
    let open = state
        .sending
        .payments_in_flight()
        .filter_map(|payment| Some((payment.hash, payment.open_attempt()?)));
    open.map(|(hash, attempt)| (attempt.request.tag, (hash, attempt.request, attempt.is_seen))).collect()
}
