//! Applications that send payments through the cluster, in the runs that enable sending.
//!
//! * `withdrawals`: grants the budgets, and draws the invoices to pay.
//! * `application`: pays one invoice, as an application that refunds its user does.
//! * `own`, `own_checks`: the payments of the cluster's own invoices, in the runs with internal payments.
//! * `keyed`: the payouts with `Pay` and an idempotency key.
//! * `api`: authenticates the other clients, and records when replicas handle send calls.
//! * `trap`: catches a replica between the commit of an attempt and its request to LND.

mod api;
mod application;
mod keyed;
mod own;
mod own_checks;
mod trap;
mod withdrawals;

pub use keyed::KeyedPayouts;
pub use own::OwnPayments;
pub use trap::SendRequestHold;

use super::coverage::Coverage;
use super::host::HostClock;
use super::time::SimTime;
use crate::check::sending::SendHistory;
use crate::lndsim::payee::ForeignInvoice;
use muxd_lightning::keys::ClusterKeys;
use parking_lot::Mutex;
use std::sync::Arc;

/// The state that the sending applications share with the replicas' hosts and the driver. Clones share the same state.
#[derive(Clone, Debug)]
pub struct SendingWorkload {
    seed: u64,
    keys: Arc<ClusterKeys>,
    coverage: Coverage,
    state: Arc<Mutex<WorkloadState>>,
    /// The trap on every replica's connections to LND.
    pub trap: SendRequestHold,
}

#[derive(Debug, Default)]
struct WorkloadState {
    /// The start of the current tick, also in Unix milliseconds.
    now: SimTime,
    now_ms: u64,
    history: SendHistory,
    /// The number of applications that are waiting for the result of a payment.
    waiting: usize,
    /// The invoices that another client of a front node will pay too, each with the Unix time in milliseconds.
    shared: Vec<(u64, ForeignInvoice)>,
    is_stopped: bool,
    has_paid_after_faults: bool,
}

impl SendingWorkload {
    /// Creates the workload for a cluster with these keys.
    #[must_use]
    pub fn new(seed: u64, keys: Arc<ClusterKeys>, coverage: Coverage) -> Self {
        Self { seed, keys, coverage, state: Arc::default(), trap: SendRequestHold::default() }
    }

    /// Sets the time for the history. Call it at the start of every tick.
    pub fn set_time(&self, now: SimTime) {
        let state = &mut *self.state.lock();
        (state.now, state.now_ms) = (now, HostClock::wall_at(now));
    }

    /// Returns the invoices that another client pays now.
    #[must_use]
    pub fn take_shared(&self) -> Vec<ForeignInvoice> {
        let WorkloadState { shared, now_ms, is_stopped, .. } = &mut *self.state.lock();
        shared
            .extract_if(.., |(due_ms, _)| *due_ms <= *now_ms && !*is_stopped)
            .map(|(_, invoice)| invoice)
            .collect()
    }

    /// Starts no more withdrawals, except for a last one that must succeed.
    pub fn stop(&self) {
        self.state.lock().is_stopped = true;
    }

    /// Checks that every application has learned its payment's result, and that the last withdrawal has succeeded.
    ///
    /// # Errors
    /// Describes what is missing.
    pub fn check_idle(&self) -> Result<(), String> {
        match &*self.state.lock() {
            WorkloadState { waiting: 0, has_paid_after_faults: true, .. } => Ok(()),
            WorkloadState { waiting: 0, .. } => Err("no new payment has succeeded".into()),
            WorkloadState { waiting, .. } => Err(format!("{waiting} applications have no result")),
        }
    }

    /// Returns everything that the applications have done and learned.
    #[must_use]
    pub fn history(&self) -> SendHistory {
        self.state.lock().history.clone()
    }

    fn now_ms(&self) -> u64 {
        self.state.lock().now_ms
    }

    fn is_stopped(&self) -> bool {
        self.state.lock().is_stopped
    }
}
