//! Clients that use the cluster during fault injection and record what they observe.
//!
//! * `cases` creates invoices that several clients look up, settle, cancel and pay concurrently. These calls form the
//!   history for the linearizability check.
//! * `application` settles or cancels accepted invoices when auto-settle is off.
//! * `watcher` follows the event stream.
//! * `probe` pays continuously through one LND node to measure downtime.
//!
//! The demo's load generator adds further payments, including dishonest ones.

pub(crate) mod application;
pub(crate) mod cases;
pub(crate) mod hook;
mod outcome;
pub(crate) mod probe;
pub(crate) mod roster;
pub(crate) mod watcher;

use crate::{
    check::{
        history::{History, PendingCall},
        invoice::{Action, Outcome},
    },
    cluster::{CallError, ReplicaClient},
    ledger::InvoiceView,
};
use mux_proto::mux::v1::{AddInvoiceRequest, add_invoice_request::What};
use mux_raft::types::{PaymentHash, Preimage};
use outcome::{CallEffect, effect};
use parking_lot::Mutex;
use rand::{RngExt as _, rngs::StdRng};
use roster::ReplicaList;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{sync::watch, time::Instant};

/// Delay before a failed call is retried at a random replica.
const RETRY_DELAY: Duration = Duration::from_millis(80);

/// How long a client retries a call to get a definite result.
const TRY_FOR: Duration = Duration::from_secs(20);

/// Descriptions of lookups that revealed a preimage before the decision to settle.
pub(crate) type PreimageLeaks = Arc<Mutex<Vec<String>>>;

/// State shared by all clients of a round.
#[derive(Clone)]
pub(crate) struct ClientContext {
    pub(crate) roster: ReplicaList,
    /// The recorded calls and their results.
    pub(crate) history: History,
    /// Invoices for which every call is recorded.
    pub(crate) known: Arc<Mutex<BTreeSet<PaymentHash>>>,
    /// Preimages of hold invoices, which the application needs to settle them.
    pub(crate) preimages: Arc<Mutex<BTreeMap<PaymentHash, Preimage>>>,
    pub(crate) auto_settle: bool,
    /// Fraction of accepted HTLC sets that the application ignores.
    pub(crate) ignore_rate: f64,
    /// Preimages that were revealed too early. Each entry is a violation.
    pub(crate) shown: PreimageLeaks,
    /// Becomes true when the round is over and clients must not start new work.
    pub(crate) over: watch::Receiver<bool>,
}

/// An operation that resolves an invoice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InvoiceAction {
    Settle,
    Cancel,
}

impl ClientContext {
    pub(crate) fn is_over(&self) -> bool {
        *self.over.borrow()
    }

    /// Records the start of a call if its invoice is part of the history.
    fn invoke(&self, hash: PaymentHash, action: Action) -> Option<PendingCall> {
        let known = self.known.lock().contains(&hash);
        known.then(|| self.history.invoke(hash, action))
    }

    fn preimage_of(&self, hash: &PaymentHash) -> Option<Preimage> {
        self.preimages.lock().get(hash).cloned()
    }

    /// Generates and stores a preimage for a hold invoice, and returns its hash.
    pub(crate) fn new_hold(&self, rng: &mut StdRng) -> PaymentHash {
        let preimage = Preimage(rng.random());
        let hash = preimage.payment_hash();
        self.preimages.lock().insert(hash, preimage);
        hash
    }

    /// Settles or cancels an invoice, retrying at random replicas until the call succeeds or is refused. Returns
    /// `false` if there was no definite result in time.
    pub(crate) async fn resolve_invoice(
        &self,
        hash: PaymentHash,
        resolution: InvoiceAction,
        rng: &mut StdRng,
    ) -> bool {
        let deadline = Instant::now() + TRY_FOR;
        while Instant::now() < deadline {
            let client = self.roster.any(rng);
            if self.attempt(&client, hash, resolution).await {
                return true;
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
        false
    }

    async fn attempt(&self, client: &ReplicaClient, hash: PaymentHash, resolution: InvoiceAction) -> bool {
        let action = match resolution {
            InvoiceAction::Settle => Action::Settle,
            InvoiceAction::Cancel => Action::Cancel,
        };
        let pending = self.invoke(hash, action);
        let result = match resolution {
            InvoiceAction::Settle => match self.preimage_of(&hash) {
                Some(preimage) => client.settle_with(&preimage).await.map(drop),
                None => client.settle(hash).await.map(drop),
            },
            InvoiceAction::Cancel => client.cancel(hash, "").await,
        };
        let effect = effect(&result);
        if let Some(pending) = pending {
            match effect {
                CallEffect::Done => pending.returned(Outcome::Done),
                CallEffect::Refused => pending.returned(Outcome::Refused),
                CallEffect::Nothing => pending.withdrawn(),
                // The call stays in the history with an unknown outcome.
                CallEffect::Unknown => drop(pending),
            }
        }
        matches!(effect, CallEffect::Done | CallEffect::Refused)
    }

    /// Performs one linearizable lookup at this replica and records it.
    pub(crate) async fn look(
        &self,
        client: &ReplicaClient,
        hash: PaymentHash,
    ) -> Result<Option<mux_proto::mux::v1::InvoiceState>, CallError> {
        let pending = self.invoke(hash, Action::Lookup);
        let result = client.invoice(hash).await;
        if let Ok(Some(invoice)) = &result
            && InvoiceView::from(invoice).shows_too_early()
        {
            let text = format!("invoice {hash} revealed its preimage in state {:?}", invoice.state());
            self.shown.lock().push(text);
        }
        let state = result.map(|invoice| invoice.map(|invoice| invoice.state()));
        let outcome = match &state {
            Ok(Some(state)) => model_state(*state).map(Outcome::Found),
            Ok(None) => Some(Outcome::NotFound),
            Err(_) => None,
        };
        match (pending, outcome) {
            (Some(pending), Some(outcome)) => pending.returned(outcome),
            (Some(pending), None) => pending.withdrawn(),
            (None, _) => {}
        }
        state
    }
}

fn model_state(state: mux_proto::mux::v1::InvoiceState) -> Option<mux_raft::machine::model::InvoiceState> {
    use mux_proto::mux::v1::InvoiceState as ApiState;
    use mux_raft::machine::model::InvoiceState as ModelState;
    Some(match state {
        ApiState::Unspecified => return None,
        ApiState::Open => ModelState::Open,
        ApiState::Accepted => ModelState::Accepted,
        ApiState::Settling => ModelState::Settling,
        ApiState::Settled => ModelState::Settled,
        ApiState::Partial => ModelState::Partial,
        ApiState::Canceled => ModelState::Canceled,
        ApiState::Expired => ModelState::Expired,
    })
}

/// Returns a request for a stored invoice with default terms.
pub(crate) fn invoice_request(description: &str, amount_msat: u64) -> AddInvoiceRequest {
    let what = Some(What::Description(description.into()));
    AddInvoiceRequest { amount_msat, what, ..AddInvoiceRequest::default() }
}
