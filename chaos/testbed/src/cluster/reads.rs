//! Cluster queries and invoice creation that tolerate replicas being down.

use super::{CallError, Cluster, ClusterError, ReplicaClient, WaitError, until};
use mux_proto::mux::v1::{AddInvoiceRequest, AddInvoiceResponse, GetStatusResponse};
use mux_raft::machine::command::COMMAND_FORMAT;
use mux_raft::types::NodePubkey;
use parking_lot::Mutex;
use rand::RngExt as _;
use std::time::Duration;
use tokio::time::Instant;
use tonic::Code;

/// Total timeout for creating an invoice, across all replicas.
const ADD_DEADLINE: Duration = Duration::from_secs(30);

const TRY_NEXT: Duration = Duration::from_millis(50);

impl Cluster {
    /// Waits until all running replicas agree on the leader, and every front node (at least the configured ones) has a
    /// confirmed session and a block height.
    ///
    /// # Errors
    /// [`WaitError`] if that takes longer than `within`. The error names the unmet condition.
    pub async fn wait_ready(&mut self, within: Duration) -> Result<(), WaitError> {
        let up: Vec<_> = self
            .replicas
            .iter_mut()
            .filter_map(|replica| replica.is_up().then(|| (replica.name.clone(), replica.client.clone())))
            .collect();
        let fronts = self.lnds.len().saturating_sub(self.options().spare_lnds as usize);
        let missing = Mutex::new(String::new());
        let ready = until("the cluster is ready", within, || {
            let requests = up.iter().map(|(name, client)| async move { (name, client.status().await) });
            let requests = futures::future::join_all(requests);
            let missing = &missing;
            async move {
                let answers = requests.await;
                let found = answers
                    .iter()
                    .find_map(|(name, status)| Some(format!("{name}: {}", unmet_condition(status, fronts)?)));
                let Some(found) = found.or_else(|| disagreement(&answers)) else { return Some(()) };
                *missing.lock() = found;
                None
            }
        })
        .await;
        ready.map_err(|error| error.because(&missing.lock()))
    }

    /// Waits until every replica is at the newest feature level. A new cluster stays at the first level until its
    /// members have reported which levels they support.
    ///
    /// # Errors
    /// [`WaitError`] if that takes longer than `within`.
    pub async fn wait_newest_level(&mut self, within: Duration) -> Result<(), WaitError> {
        self.wait_level(COMMAND_FORMAT, within).await
    }

    /// Waits until every replica is at least at this feature level.
    ///
    /// # Errors
    /// [`WaitError`] if that takes longer than `within`.
    pub async fn wait_level(&mut self, wanted: u16, within: Duration) -> Result<(), WaitError> {
        let clients: Vec<_> = self.replicas.iter().map(|replica| replica.client.clone()).collect();
        until("the cluster is at the expected feature level", within, || async {
            let requests = futures::future::join_all(clients.iter().map(ReplicaClient::status)).await;
            let mut levels =
                requests.iter().map(|status| status.as_ref().map_or(0, |status| status.feature_level));
            levels.all(|level| level >= u32::from(wanted)).then_some(())
        })
        .await
    }

    /// Returns the index of the leader, according to the running replicas.
    pub async fn leader(&mut self) -> Option<usize> {
        let mut best: Option<(u64, u64)> = None;
        for status in self.statuses().await {
            if status.leader != 0 && best.is_none_or(|(term, _)| status.term > term) {
                best = Some((status.term, status.leader));
            }
        }
        let (_, leader) = best?;
        let at = self.replicas.iter().position(|replica| replica.id == leader)?;
        self.replicas[at].is_up().then_some(at)
    }

    /// Returns the index of the replica that a front node's link is assigned to.
    pub async fn owner_of(&mut self, node: NodePubkey) -> Option<usize> {
        let newest = self.statuses().await.into_iter().max_by_key(|status| status.applied_index)?;
        let front = newest.front_nodes.iter().find(|front| front.pub_key.as_ref() == node.0)?;
        self.replicas.iter().position(|replica| replica.id == front.assigned_replica)
    }

    /// Returns the status of every replica that responds.
    pub async fn statuses(&mut self) -> Vec<GetStatusResponse> {
        let requests = self
            .replicas
            .iter_mut()
            .filter_map(|replica| replica.is_up().then(|| replica.client.clone()))
            .map(|client| async move { client.status().await.ok() });
        futures::future::join_all(requests).await.into_iter().flatten().collect()
    }

    /// Returns a client that creates invoices on any replica that responds. It does not track which replicas are up.
    #[must_use]
    pub fn merchant(&self) -> InvoiceCreator {
        InvoiceCreator { replicas: self.replicas.iter().map(|replica| replica.client.clone()).collect() }
    }
}

fn unmet_condition(status: &Result<GetStatusResponse, CallError>, fronts: usize) -> Option<String> {
    let status = match status {
        Ok(status) => status,
        Err(error) => return Some(error.to_string()),
    };
    if status.leader == 0 {
        return Some("no leader".into());
    }
    if status.front_nodes.len() < fronts {
        return Some(format!("the replica knows only {} of {fronts} front nodes", status.front_nodes.len()));
    }
    status.front_nodes.iter().find_map(|front| {
        let ready = front.assigned_replica != 0 && front.session_confirmed && front.block_height > 0;
        (!ready).then(|| format!("{}: {front:?}", front.alias))
    })
}

fn disagreement(answers: &[(&String, Result<GetStatusResponse, CallError>)]) -> Option<String> {
    let mut leaders: Vec<_> =
        answers.iter().filter_map(|(_, status)| Some(status.as_ref().ok()?.leader)).collect();
    leaders.dedup();
    (leaders.len() > 1).then(|| format!("the replicas disagree on the leader: {leaders:?}"))
}

/// Creates invoices as an application would: tries a random replica, fails over to the next, and uses an idempotency
/// key so that a retry does not create a second invoice.
#[derive(Clone)]
pub struct InvoiceCreator {
    replicas: Vec<super::ReplicaClient>,
}

impl InvoiceCreator {
    /// Creates a client that uses these replicas. `replicas` must not be empty.
    #[must_use]
    pub fn new(replicas: Vec<super::ReplicaClient>) -> Self {
        Self { replicas }
    }

    /// Creates an invoice, retrying until a replica acknowledges it.
    ///
    /// # Errors
    /// [`ClusterError::Call`] if none does within 30 s, or the request is invalid.
    pub async fn add_invoice(
        &self,
        mut request: AddInvoiceRequest,
    ) -> Result<AddInvoiceResponse, ClusterError> {
        if !request.stateless && request.idempotency_key.is_empty() {
            request.idempotency_key = hex::encode(rand::rng().random::<[u8; 16]>());
        }
        let deadline = Instant::now() + ADD_DEADLINE;
        let mut at = rand::rng().random_range(0..self.replicas.len());
        loop {
            match self.replicas[at % self.replicas.len()].add_invoice(request.clone()).await {
                Ok(invoice) => return Ok(invoice),
                Err(error) if error.code() == Some(Code::InvalidArgument) || Instant::now() >= deadline => {
                    return Err(error.into());
                }
                Err(_) => tokio::time::sleep(TRY_NEXT).await,
            }
            at += 1;
        }
    }
}
