//! Outgoing payments: any replica starts a payment, and every replica tracks it until it ends.
//!
//! An attempt is in the Raft log before its request is sent. Only the process that proposed the attempt sends the
//! request, once. `core` decides when an attempt has provably ended. docs/decisions.md has the reasoning.
//!
//! * `core` and `choice`: the pure rules. `timers`: all times. `records`: conversions from and to LND's messages.
//! * `nodes`: the paying nodes and their macaroons. `guard`: keeps macaroons away from other connections.
//! * `start`: starts a payment. `attempt`: sends and tracks one attempt. `watch`: takes over attempts and reports
//!   doubts. `reconcile`: adopts the payments that a backup lacks, and `exclusive` those of other clients.
//! * `survey` and `quotes`: what the choice of a node needs. `progress`: the HTLCs in flight. `draining`: the shutdown.
//! * `isolation`: what an application may learn about a hash. `paths`: the blinded paths of each attempt.
//! * `internal`: the payments to the cluster's own invoices. `cancel`: the payments whose callers have left.
//! * `waiting`: the payments that wait for a disabled node.
//! * `blinded_hops`: the paths that must not reach LND. `node_records`: lists the nodes' payments.
//! * `probes`: checks the paying macaroons and the caps. `payers`: what each node can send, for the status and the alarms.
//! * `slots` and `queue`: each budget's share of HTLC slots. `quotas`: the bounds on work that costs a caller nothing.

mod attempt;
mod blinded_hops;
mod cancel;
mod choice;
mod core;
mod declined;
mod draining;
mod exclusive;
mod guard;
mod internal;
mod isolation;
mod node_records;
mod nodes;
mod paths;
mod payers;
mod probes;
mod progress;
mod queue;
mod quotas;
mod quotes;
mod reconcile;
pub mod records;
mod slots;
mod start;
mod survey;
mod timers;
mod waiting;
mod watch;

pub use cancel::OpenCall;
pub use guard::GuardedNet;
pub use isolation::{HashView, payment_for, record_state, shows_only_state};
use muxd_lightning::keys::ClusterKeys;
pub use nodes::{NodeRecord, PayingNodeError, PayingNodes};
pub use payers::{Availability, Payer, amount_within};
pub use probes::Obstacle;
pub use quotas::Quota;
pub use quotes::Destination;
pub use start::{Order, Started};
pub use timers::START_WITHIN;

use crate::NodeWiring;
use crate::definition::SET_UP_SENDING;
use mux_proto::lnrpc::Payment;
use mux_raft::blocking::BlockingWork;
use mux_raft::consensus::{Consensus, ProposeError, StateCell};
use mux_raft::machine::sending::{AttemptTag, Outcome, OutgoingPayment, SendingCommand};
use mux_raft::machine::{ArchiveUnreadable, Command, Reply, State};
use mux_raft::types::{Msat, NodePubkey, PaymentHash, Scope};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use timers::RETRY_PAUSE;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

/// The reason why the sender could not carry out a call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// The call had no effect.
    #[error("{0}")]
    Unavailable(String),
    /// The command may have been committed.
    #[error("{0}")]
    Unknown(String),
    /// The state or the configuration does not allow the call.
    #[error("{0}")]
    Refused(String),
}

/// One replica's part in outgoing payments.
pub struct Sender {
    consensus: Arc<dyn Consensus>,
    wiring: NodeWiring,
    stop: CancellationToken,
    /// Unset if only the API runs.
    nodes: OnceLock<PayingNodes>,
    /// Unset if only the API runs.
    keys: OnceLock<Arc<ClusterKeys>>,
    watches: Mutex<watch::TrackedAttempts>,
    /// Since when no journal has confirmed the internal payments that wait for one.
    unjournaled_since: Mutex<Option<Instant>>,
    permits: draining::SendPermits,
    quotas: quotas::Quotas,
    /// The demand for HTLC slots of recent payments, by index.
    demands: Mutex<BTreeMap<u64, slots::Demand>>,
    /// The budgets whose gauges the last tick has set.
    exported_budgets: Mutex<Vec<u64>>,
    /// Held while a reconciliation that this replica started by itself is running.
    reconciling: Arc<tokio::sync::Mutex<()>>,
    /// The number of payments that a running reconciliation or adoption has read, by node.
    read_counts: Mutex<BTreeMap<NodePubkey, u64>>,
}

impl Sender {
    /// Creates the sender.
    pub fn new(consensus: Arc<dyn Consensus>, wiring: NodeWiring, stop: CancellationToken) -> Arc<Self> {
        Arc::new(Self {
            consensus,
            wiring,
            stop,
            nodes: OnceLock::new(),
            keys: OnceLock::new(),
            watches: Mutex::default(),
            unjournaled_since: Mutex::default(),
            permits: Default::default(),
            quotas: Default::default(),
            demands: Mutex::default(),
            exported_budgets: Mutex::default(),
            reconciling: Arc::default(),
            read_counts: Mutex::default(),
        })
    }

    /// Connects the sender to the links. Only the first call has an effect.
    pub fn enable(&self, nodes: PayingNodes) {
        self.nodes.get_or_init(|| nodes);
    }

    /// Returns the paying nodes, or `None` if no node has a paying macaroon. Takes the state's lock.
    pub fn nodes(&self) -> Option<&PayingNodes> {
        self.nodes.get().filter(|nodes| !nodes.effective().paying.is_empty())
    }

    /// Returns whether a node may start payments.
    pub fn is_on(&self) -> bool {
        self.nodes.get().is_some_and(|nodes| nodes.effective().sending_nodes().next().is_some())
    }

    /// Returns how to turn sending on.
    pub fn sending_remedy(&self) -> String {
        let remedy = self.nodes.get().map(|nodes| self.read(|state| nodes.definition.sending_remedy(state)));
        remedy.unwrap_or_else(|| SET_UP_SENDING.into())
    }

    /// Returns the quota of an application, or of a cluster-wide caller with the root key of its budget.
    pub fn quota(&self, scope: Scope, spending_key: Option<u64>) -> Arc<Quota> {
        self.quotas.of(scope, spending_key)
    }

    /// Returns whether the configuration or the state shows that the cluster may send.
    pub fn is_in_use(&self) -> bool {
        self.nodes().is_some() || self.read(|state| state.sending.has_used_sending())
    }

    /// Returns whether a restore may have lost payments that the original cluster sent.
    pub fn needs_reconciliation(&self) -> bool {
        self.read(State::needs_payment_reconciliation) && self.is_in_use()
    }

    /// Returns the tag in a node's record, unless the record has none or a cluster with another seed sent the payment.
    pub fn own_tag(&self, record: &Payment) -> Option<AttemptTag> {
        records::tag_of(record).filter(|tag| !self.nodes().is_some_and(|nodes| nodes.key.is_foreign_tag(tag)))
    }

    fn new_tag(&self) -> AttemptTag {
        self.nodes().map_or_else(|| AttemptTag(rand::random()), |nodes| nodes.key.sign_tag(rand::random()))
    }

    /// Returns the latest payment with this hash in the applied state, whichever application sent it.
    async fn find(&self, hash: PaymentHash) -> Result<Option<OutgoingPayment>, SendError> {
        self.look_up(move |cell| cell.find_payment(&hash)).await
    }

    async fn look_up<T: Send + 'static>(
        &self,
        reader: impl FnOnce(&StateCell) -> Result<T, ArchiveUnreadable> + Send + 'static,
    ) -> Result<T, SendError> {
        let consensus = Arc::clone(&self.consensus);
        let found = self.wiring.blocking.run(BlockingWork::Archive, move || reader(consensus.state()));
        let unreadable = |why: String| SendError::Unavailable(format!("could not read the archive: {why}"));
        found.await.map_err(|error| unreadable(error.to_string()))?.map_err(|error| unreadable(error.0))
    }

    /// Commits a command, and proposes it again until the deadline if its outcome is unknown.
    pub async fn commit(&self, command: SendingCommand, deadline: Instant) -> Result<(), SendError> {
        self.propose(self.read(|state| state.sending_command(command)), deadline).await
    }

    /// Commits the end of an attempt in which the payee received `sent_msat`, like [`Self::commit`].
    pub async fn commit_end(
        &self,
        end: SendingCommand,
        sent_msat: Option<Msat>,
        deadline: Instant,
    ) -> Result<(), SendError> {
        self.propose(self.end_command(end, sent_msat), deadline).await
    }

    fn end_command(&self, mut end: SendingCommand, sent_msat: Option<Msat>) -> Command {
        if let SendingCommand::EndAttempt { hash, tag, outcome: Outcome::Failed(failed), next: None } =
            &mut end
        {
            let is_own = || self.open_payment(hash, *tag).is_some_and(|payment| self.is_to_cluster(&payment));
            *failed = self.explain_own(is_own, failed.clone());
        }
        let settled_at_ms = records::settled_at_ms_of(&end);
        self.read(|state| state.attempt_end(end, sent_msat, settled_at_ms))
    }

    async fn propose(&self, command: Command, deadline: Instant) -> Result<(), SendError> {
        let mut is_unknown = false;
        loop {
            let why = match timeout_at(deadline, self.consensus.propose(command.clone(), None)).await {
                Ok(Ok(committed)) => {
                    let Reply::Rejected(rejection) = committed.reply else { return Ok(()) };
                    return Err(SendError::Refused(rejection.to_string()));
                }
                Ok(Err(ProposeError::Unavailable(why) | ProposeError::Fatal(why))) if !is_unknown => {
                    return Err(SendError::Unavailable(why));
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => "timed out waiting for a quorum".to_owned(),
            };
            is_unknown = true;
            if Instant::now() + RETRY_PAUSE >= deadline || self.stop.is_cancelled() {
                return Err(SendError::Unknown(why));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    fn read<T>(&self, reader: impl FnOnce(&State) -> T) -> T {
        self.consensus.state().read(reader)
    }

    /// Returns the Unix time for a new request. The cluster's time bounds it, because a request whose macaroon expires
    /// far in the future would keep its payment in doubt until then.
    fn now_ms(&self) -> u64 {
        self.wiring.clock.wall_ms().min(self.read(State::date_ms).saturating_add(60_000))
    }
}

/// The error for every answer that a restore makes uncertain.
pub fn not_reconciled() -> SendError {
    SendError::Unavailable(
        "the cluster was restored from a backup, which may lack payments: run `muxcli payment reconcile`, unless the \
         restore's report says that sending resumes by itself"
            .into(),
    )
}
