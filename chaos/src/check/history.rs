//! The history of calls that clients record while faults are injected.

use super::invoice::{Action, InvoiceModel, Outcome};
use super::linear::{Call, NotLinearizable, check};
use mux_raft::types::PaymentHash;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A call on an invoice.
pub type InvoiceCall = Call<Action, Outcome>;

/// The calls of all clients, by invoice. Clones share the same history.
#[derive(Clone, Debug, Default)]
pub struct History {
    inner: Arc<HistoryState>,
}

#[derive(Debug, Default)]
struct HistoryState {
    /// A logical clock that orders invocations and responses: a later event gets a higher number.
    moments: AtomicU64,
    /// The calls by invoice. `None` replaces a call that certainly had no effect.
    calls: Mutex<BTreeMap<PaymentHash, Vec<Option<InvoiceCall>>>>,
}

/// A logical timestamp in a history. Later events have higher timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogicalTime(u64);

/// A call that is waiting for its response. Dropping it leaves the outcome unknown.
#[derive(Debug)]
pub struct PendingCall {
    history: History,
    hash: PaymentHash,
    at: usize,
}

impl History {
    /// Records that a client is about to make a call.
    #[must_use]
    pub fn invoke(&self, hash: PaymentHash, action: Action) -> PendingCall {
        let mut calls = self.inner.calls.lock();
        let calls = calls.entry(hash).or_default();
        calls.push(Some(Call { action, invoked: self.now(), returned: None }));
        PendingCall { history: self.clone(), hash, at: calls.len() - 1 }
    }

    /// Returns the current timestamp. Take it before a call and pass it to [`History::answered`] as `since`.
    #[must_use]
    pub fn moment(&self) -> LogicalTime {
        LogicalTime(self.now())
    }

    /// Records a completed call that started at `since`, for calls whose response supplies the payment hash.
    pub fn answered(&self, hash: PaymentHash, action: Action, since: LogicalTime, outcome: Outcome) {
        let mut calls = self.inner.calls.lock();
        let returned = Some((self.now(), outcome));
        calls.entry(hash).or_default().push(Some(Call { action, invoked: since.0, returned }));
    }

    /// Returns the number of calls and the number of calls with an unknown outcome.
    #[must_use]
    pub fn counts(&self) -> (usize, usize) {
        let calls = self.inner.calls.lock();
        let all = || calls.values().flatten().flatten();
        (all().count(), all().filter(|call| call.returned.is_none()).count())
    }

    /// Returns the calls on each invoice.
    #[must_use]
    pub fn calls(&self) -> BTreeMap<PaymentHash, Vec<InvoiceCall>> {
        let calls = self.inner.calls.lock();
        calls.iter().map(|(hash, calls)| (*hash, calls.iter().flatten().cloned().collect())).collect()
    }

    /// Returns every invoice whose history is not linearizable, with the point where the search failed and the calls.
    #[must_use]
    pub fn violations(&self, model: &InvoiceModel) -> Vec<(PaymentHash, NotLinearizable, Vec<InvoiceCall>)> {
        let stuck = |(hash, calls): (PaymentHash, Vec<InvoiceCall>)| {
            let stuck = check(model, &calls).err()?;
            Some((hash, stuck, calls))
        };
        self.calls().into_iter().filter_map(stuck).collect()
    }

    fn now(&self) -> u64 {
        self.inner.moments.fetch_add(1, Ordering::SeqCst)
    }
}

impl PendingCall {
    /// Records the call's response.
    pub fn returned(self, outcome: Outcome) {
        let now = self.history.now();
        let mut calls = self.history.inner.calls.lock();
        if let Some(Some(call)) = calls.get_mut(&self.hash).and_then(|calls| calls.get_mut(self.at)) {
            call.returned = Some((now, outcome));
        }
    }

    /// Removes a call that had no effect and returned no information. This applies if the call was never sent, if a
    /// replica reported that it had no effect, or if it was a lookup that got no response.
    pub fn withdrawn(self) {
        let mut calls = self.history.inner.calls.lock();
        if let Some(call) = calls.get_mut(&self.hash).and_then(|calls| calls.get_mut(self.at)) {
            *call = None;
        }
    }
}
