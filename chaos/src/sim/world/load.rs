use super::outcome::ProposalCounts;
use super::reads::AcknowledgedIndices;
use super::replica_host::ReplicaHost;
use crate::sim::coverage::{Condition, Coverage};
use crate::sim::net::NetEndpoint;
use crate::sim::random;
use crate::sim::swarm::LoadConfig;
use crate::sim::time::SimTime;
use mux_raft::archive::Archive;
use mux_raft::consensus::{Committed, Consensus as _, ProposeError};
use mux_raft::machine::command::CancelScope;
use mux_raft::machine::model::{Invoice, InvoiceState};
use mux_raft::machine::{Command, Rejection, Reply, RequestId, State};
use mux_raft::replica::Replica;
use mux_raft::types::{LogIndex, LogTimeMs, Msat, PaymentHash};
use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const RETRY: Duration = Duration::from_millis(100);

/// The end of the initial phase that adds unpaid invoices in bulk. They all expire together at `BULK_EXPIRY_S`.
const BULK_PHASE_END: SimTime = SimTime::from_ms(15_000);
const BULK_EXPIRY_S: u64 = 20;

/// The record of the background load's proposals and their results. It outlives all processes. Clones share the same
/// record.
#[derive(Clone, Debug)]
pub(super) struct ProposalRecord {
    seed: u64,
    load: LoadConfig,
    inner: Arc<Mutex<ProposalRecordState>>,
}

#[derive(Debug, Default)]
struct ProposalRecordState {
    stopped: bool,
    clients: u64,
    invoices: u64,
    in_flight: u64,
    proposals: ProposalCounts,
    /// The invoices whose creation was acknowledged.
    added: BTreeMap<PaymentHash, AddedInvoice>,
    /// The term and request ID acknowledged at each Raft log index.
    by_index: BTreeMap<u64, (u64, RequestId)>,
    /// The history of the highest acknowledged Raft log index, used to check linearizable reads.
    reaches: AcknowledgedIndices,
    problems: Vec<String>,
}

/// An acknowledged invoice of the background load. Such invoices are never paid.
#[derive(Clone, Copy, Debug)]
struct AddedInvoice {
    number: u64,
    expires_at_ms: LogTimeMs,
    /// Whether a cancellation was acknowledged.
    is_canceled: bool,
}

impl AddedInvoice {
    /// Describes how a replica's copy of the invoice contradicts the acknowledgements, if it does.
    fn contradiction(&self, found: Option<&Invoice>) -> Option<String> {
        let number = found.map(|invoice| invoice.add_index);
        if number != Some(self.number) {
            return Some(format!("was acknowledged with add index {} but has {number:?}", self.number));
        }
        let state = found.map(|invoice| invoice.state).filter(|state| *state != InvoiceState::Canceled);
        state
            .filter(|_| self.is_canceled)
            .map(|state| format!("was acknowledged as cancelled but is {state:?}"))
    }
}

/// A guard that counts a proposal as in flight until it is dropped.
struct InFlightGuard(ProposalRecord);

impl InFlightGuard {
    fn begin(proposed: &ProposalRecord) -> Self {
        proposed.inner.lock().in_flight += 1;
        Self(proposed.clone())
    }
}

impl Drop for InFlightGuard {
    fn drop(&mut self) {
        self.0.inner.lock().in_flight -= 1;
    }
}

impl ProposalRecord {
    pub(super) fn new(seed: u64, load: LoadConfig) -> Self {
        Self { seed, load, inner: Arc::default() }
    }

    /// Stops new proposals. Those in flight run to completion.
    pub(super) fn stop(&self) {
        self.inner.lock().stopped = true;
    }

    pub(super) fn in_flight(&self) -> u64 {
        self.inner.lock().in_flight
    }

    pub(super) fn proposals(&self) -> ProposalCounts {
        self.inner.lock().proposals
    }

    /// Starts the load clients in a replica's process.
    pub(super) fn begin(&self, replica: &Arc<Replica>, port: &NetEndpoint, coverage: &Coverage) {
        for _ in 0..self.load.clients {
            let number = {
                let mut inner = self.inner.lock();
                inner.clients += 1;
                inner.clients
            };
            let client = LoadClient {
                proposed: self.clone(),
                replica: Arc::clone(replica),
                port: port.clone(),
                coverage: coverage.clone(),
                rng: random::stream(self.seed, &format!("client {number}")),
            };
            tokio::spawn(client.run());
        }
    }

    fn next_invoice(&self) -> u64 {
        let mut inner = self.inner.lock();
        inner.invoices += 1;
        inner.invoices
    }

    fn is_stopped(&self) -> bool {
        self.inner.lock().stopped
    }

    pub(super) fn wrong(&self, text: String) {
        self.inner.lock().problems.push(text);
    }

    /// Returns the violations since the previous call.
    pub(super) fn take_problems(&self) -> Vec<String> {
        std::mem::take(&mut self.inner.lock().problems)
    }

    /// Returns the highest index that a read starting at this time must see.
    pub(super) fn acknowledged_before(&self, began: SimTime) -> LogIndex {
        self.inner.lock().reaches.before(began)
    }

    fn acknowledged(&self, at: SimTime, id: RequestId, committed: &Committed) {
        let mut inner = self.inner.lock();
        inner.proposals.acknowledged += 1;
        inner.reaches.add(at, committed.at.index);
        let (term, index) = (committed.at.term, committed.at.index);
        let first = *inner.by_index.entry(index).or_insert((term, id));
        if first != (term, id) {
            let text =
                format!("two commands were acknowledged at index {index}, in terms {} and {term}", first.0);
            inner.problems.push(text);
        }
    }

    /// Returns whether the initial bulk phase needs more invoices.
    fn adds_bulk(&self) -> bool {
        let inner = self.inner.lock();
        !inner.stopped && inner.added.len() < self.load.bulk_invoices
    }

    fn canceled(&self, hash: &PaymentHash) {
        if let Some(added) = self.inner.lock().added.get_mut(hash) {
            added.is_canceled = true;
        }
    }

    /// Checks that no expired invoice is still open. The replicas have converged, so checking one is enough.
    pub(super) fn all_ended(&self, hosts: &[ReplicaHost]) -> Result<(), String> {
        let Some(seen) = hosts.iter().find_map(ReplicaHost::replica) else { return Ok(()) };
        let (cell, inner) = (seen.replica.cell(), self.inner.lock());
        cell.read(|state| {
            let time_ms = state.time_ms();
            let expired = inner.added.iter().filter(|(_, added)| added.expires_at_ms <= time_ms);
            let open =
                |hash: &PaymentHash| find(state, cell.archive().as_ref(), hash).map(|found| found.state);
            let mut late = expired.filter(|(hash, _)| open(hash) == Some(InvoiceState::Open));
            late.next().map_or(Ok(()), |(hash, added)| {
                let ago_ms = time_ms - added.expires_at_ms;
                Err(format!("invoice {hash} expired {ago_ms} ms ago but is still open"))
            })
        })
    }

    /// Checks that every replica has every acknowledged invoice and cancellation.
    pub(super) fn check(&self, hosts: &[ReplicaHost]) -> Vec<String> {
        let inner = self.inner.lock();
        let mut problems = Vec::new();
        for host in hosts {
            let Some(seen) = host.replica() else { continue };
            let cell = seen.replica.cell();
            let archive = Arc::clone(cell.archive());
            let wrong = cell.read(|state| {
                inner.added.iter().find_map(|(hash, added)| {
                    let found = find(state, archive.as_ref(), hash);
                    Some((*hash, added.contradiction(found.as_ref())?))
                })
            });
            if let Some((hash, what)) = wrong {
                problems.push(format!("replica {}: invoice {hash} {what}", host.id()));
            }
        }
        problems
    }
}

/// Looks an invoice up in the state and then in the archive.
fn find(state: &State, archive: &dyn Archive, hash: &PaymentHash) -> Option<Invoice> {
    let archived = || Some(archive.invoice(state.books.archive_tip(), hash).ok()??.invoice);
    state.receiving.invoice(hash).cloned().or_else(archived)
}

/// A client that generates background load inside a replica's process.
pub(super) struct LoadClient {
    pub(super) proposed: ProposalRecord,
    pub(super) replica: Arc<Replica>,
    pub(super) port: NetEndpoint,
    pub(super) coverage: Coverage,
    rng: StdRng,
}

impl LoadClient {
    async fn run(mut self) {
        while self.port.now() < BULK_PHASE_END && self.proposed.adds_bulk() {
            if self.add(BULK_EXPIRY_S).await.is_none() {
                tokio::time::sleep(RETRY).await;
            }
        }
        loop {
            let pause = random::interval(&mut self.rng, Duration::from_millis(self.proposed.load.pause_ms));
            tokio::time::sleep(pause).await;
            if self.proposed.is_stopped() {
                return;
            }
            if self.rng.random_bool(0.3) {
                self.read().await;
                continue;
            }
            // Some invoices expire during the run.
            let lives_s = if self.rng.random_bool(0.3) { self.rng.random_range(2..20) } else { 1_000_000 };
            let hash = self.add(self.port.now().as_ms() / 1000 + lives_s).await;
            if let Some(hash) = hash
                && self.rng.random_bool(0.3)
            {
                let command = Command::CancelInvoice { hash, scope: CancelScope::Invoice };
                let canceled = self.commit(command).await;
                if canceled.is_some_and(|committed| committed.reply == Reply::Done) {
                    self.proposed.canceled(&hash);
                }
            }
        }
    }

    /// Adds an invoice that expires `expires_s` seconds after the start of the run. Returns `None` unless the invoice
    /// was acknowledged.
    async fn add(&mut self, expires_s: u64) -> Option<PaymentHash> {
        let number = self.proposed.next_invoice();
        let mut hash = [0; 32];
        hash[..8].copy_from_slice(&number.to_be_bytes());
        let hash = PaymentHash(hash);
        let expires_at_ms = (1_700_000_000 + expires_s) * 1000;
        let (secret, amount) = (self.rng.random(), Msat(self.rng.random_range(0..1_000_000)));
        let mut invoice = crate::invoice::stored(hash, secret, amount, expires_at_ms);
        invoice.payment_request = "lnbc".repeat(self.rng.random_range(1..60));
        let committed = self.commit(Command::AddInvoice(Box::new(invoice))).await?;
        match committed.reply {
            Reply::InvoiceAdded { add_index: number } => {
                let added = AddedInvoice { number, expires_at_ms, is_canceled: false };
                self.proposed.inner.lock().added.insert(hash, added);
                Some(hash)
            }
            Reply::Rejected(Rejection::InvoiceExists(_)) => {
                self.proposed
                    .wrong(format!("invoice {hash} was added only once, but was rejected as a duplicate"));
                None
            }
            _ => None,
        }
    }

    /// Checks read-your-writes: the replica that acknowledged an entry must have applied it.
    fn check_applied(&self, committed: &Committed) {
        let applied = self.replica.state().read(|state| state.applied().index);
        let index = committed.at.index;
        if applied < index {
            let id = self.replica.status().borrow().id;
            let text =
                format!("replica {id} acknowledged entry {index} but has applied only up to {applied}");
            self.proposed.wrong(text);
        }
    }

    /// Proposes a command with a fixed request ID, and retries until it is known to be committed or known not to be.
    async fn commit(&mut self, command: Command) -> Option<Committed> {
        let id = RequestId(self.rng.random());
        let _under_way = InFlightGuard::begin(&self.proposed);
        let mut doubtful = false;
        loop {
            let result = self.replica.propose(command.clone(), Some(id)).await;
            if self.port.is_cut() {
                // The process has crashed, so no client saw this result.
                return None;
            }
            match result {
                Ok(committed) => {
                    if !self.replica.status().borrow().leads {
                        self.coverage.met(Condition::CommittedByFollower);
                    }
                    self.check_applied(&committed);
                    self.proposed.acknowledged(self.port.now(), id, &committed);
                    return Some(committed);
                }
                Err(ProposeError::Unknown(_)) => {
                    doubtful = true;
                    self.proposed.inner.lock().proposals.unknown += 1;
                }
                Err(ProposeError::Unavailable(_)) if doubtful => {}
                Err(ProposeError::Unavailable(_)) => {
                    self.proposed.inner.lock().proposals.unavailable += 1;
                    return None;
                }
                Err(ProposeError::Fatal(_)) => {
                    self.proposed.inner.lock().proposals.abandoned += 1;
                    return None;
                }
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}
