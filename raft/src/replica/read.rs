use super::read_rounds::{self, LinearizableReader};
use crate::consensus::ProposeError;
use crate::mutant::{Mutant, planted};
use crate::types::{LogIndex, ReplicaId};
use mux_proto::mux::raft::v1 as pb;
use openraft::ReadPolicy;
use openraft::errors::{LinearizableReadError, RaftError};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// The reason why an attempt to get the leader's read index failed.
#[derive(Clone, Debug)]
pub(crate) struct ReadIndexError {
    pub(crate) leader: Option<ReplicaId>,
    pub(crate) reason: String,
}

impl LinearizableReader {
    /// Waits until everything committed before the call is applied on this replica. Sends a ReadIndex request to the
    /// leader, which checks with a quorum. Does not rely on a lease.
    pub(crate) async fn read_barrier(self: &Arc<Self>) -> Result<LogIndex, ProposeError> {
        let deadline = Instant::now() + self.local.timing.propose;
        let mut hint = None;
        if planted(Mutant::StaleRead) {
            return Ok(self.local.cell.read(|state| state.applied().index));
        }
        loop {
            if let Some(reason) = self.local.latch.reason() {
                return Err(ProposeError::Fatal(reason));
            }
            let tried = match hint.take().or_else(|| self.local.leader()) {
                Some(leader) if leader == self.local.id => read_rounds::read_index(self).await,
                Some(leader) => self.read_index_of(leader, deadline).await,
                None => Err(ReadIndexError { leader: None, reason: "no leader is known".into() }),
            };
            if let Ok(index) = &tried {
                self.last_read_index.fetch_max(*index, Ordering::Relaxed);
            }
            let reason = match tried {
                Ok(index) if self.local.applied(index, deadline).await => return Ok(index),
                Ok(index) => format!("entry {index} is not applied on this replica yet"),
                Err(failure) => {
                    hint = failure.leader;
                    failure.reason
                }
            };
            if Instant::now() + RETRY_PAUSE >= deadline {
                return Err(self.local.leader_unavailable(reason));
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns the read index if this replica is the leader and a quorum confirms that.
    pub(crate) async fn read_index_here(&self, deadline: Instant) -> Result<LogIndex, ReadIndexError> {
        let nobody = |reason: String| ReadIndexError { leader: None, reason };
        match timeout_at(deadline, self.local.raft.get_read_linearizer(ReadPolicy::ReadIndex)).await {
            Err(_) => Err(nobody("no quorum confirmed the leader in time".into())),
            Ok(Ok(linearizer)) => Ok(linearizer.read_log_id().index()),
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)))) => {
                Err(ReadIndexError { leader: forward.leader_id, reason: "leadership has moved".into() })
            }
            // Replace openraft's message: it contains the members' addresses, and the reason is returned to
            // applications.
            Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) => {
                Err(nobody("the leader has lost contact with a quorum".into()))
            }
            Ok(Err(error)) => Err(nobody(error.to_string())),
        }
    }

    async fn read_index_of(&self, leader: ReplicaId, deadline: Instant) -> Result<LogIndex, ReadIndexError> {
        use pb::read_index_response::Outcome;
        let nobody = |reason: String| ReadIndexError { leader: None, reason };
        let mut client =
            self.local.gateway_of(leader).map_err(|status| nobody(status.message().to_owned()))?;
        let message = pb::ReadIndexRequest { header: Some(self.local.peers.header(leader)) };
        // An unresponsive leader may have been replaced, so leave time for a retry within the deadline.
        let once = deadline.min(Instant::now() + self.local.timing.election_max * 2);
        let response = tokio::select! {
            biased;
            response = timeout_at(once, client.read_index(message)) => response,
            () = self.local.replaced(leader) => return Err(nobody(format!("leader {leader} was replaced"))),
        };
        match response {
            Err(_) => Err(nobody(format!("leader {leader} did not answer in time"))),
            Ok(Err(status)) => Err(nobody(format!("leader {leader}: {}", status.message()))),
            Ok(Ok(response)) => match response.into_inner().outcome {
                Some(Outcome::Index(index)) => Ok(index),
                Some(Outcome::Unavailable(reason)) => Err(nobody(reason)),
                None => Err(nobody("the leader's response is empty".into())),
            },
        }
    }
}
