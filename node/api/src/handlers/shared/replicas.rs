//! Calls to the other replicas, for what only each replica knows or can do. `native` implements their `RelayHandler`.

use super::context::Context;
use futures::future::join_all;
use mux_proto::mux::raft::v1::relay_request::Call;
use mux_proto::mux::raft::v1::{LinkReport, RelayResponse, ReportRequest};
use mux_raft::consensus::RelayHandler as _;
use mux_raft::types::ReplicaId;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;

/// The time for one replica's response, so that a paused replica does not hide the others.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_millis(700);

/// Calls every member, including this replica, and returns the responses that arrive in time.
pub(crate) async fn call_all(context: &Context, call: Call) -> BTreeMap<ReplicaId, RelayResponse> {
    let members: Vec<_> = context.consensus.status().borrow().members.keys().copied().collect();
    let call_one = async |id| match timeout(RESPONSE_TIMEOUT, call_one(context, id, call.clone())).await {
        Ok(Ok(response)) => Some((id, response)),
        _ => None,
    };
    join_all(members.into_iter().map(call_one)).await.into_iter().flatten().collect()
}

impl Context {
    pub(crate) fn report_call(&self, last_backup_ms: u64) -> Call {
        let id = self.consensus.status().borrow().id;
        let stopping = self.alarm_history.lock().is_stopped(id);
        let lacks_quorum = !self.consensus.status().borrow().quorum;
        Call::Report(ReportRequest { last_backup_ms, stopping, lacks_quorum, ..Default::default() })
    }

    /// Tells the reachable replicas that this one is shutting down, so that they expect its absence.
    pub async fn announce_shutdown(&self) {
        let id = self.consensus.status().borrow().id;
        self.alarm_history.lock().heard(id, true, self.wiring.clock.monotonic());
        Box::pin(call_all(self, self.report_call(0))).await;
    }

    /// Returns the applied index of each member, or `None` if it does not report one.
    pub(crate) async fn applied_indexes(&self) -> BTreeMap<ReplicaId, Option<u64>> {
        let reports = Box::pin(call_all(self, self.report_call(0))).await;
        let members: Vec<_> = self.consensus.status().borrow().members.keys().copied().collect();
        members.into_iter().map(|id| (id, reports.get(&id).and_then(|report| report.applied_index))).collect()
    }

    /// Records a verified backup here and on the reachable replicas. The others learn of it with a later overview.
    pub(crate) async fn announce_backup(&self, last_backup_ms: u64) {
        self.note_backup(last_backup_ms);
        Box::pin(call_all(self, self.report_call(last_backup_ms))).await;
    }
}

pub(crate) async fn call_one(context: &Context, id: ReplicaId, call: Call) -> Result<RelayResponse, Status> {
    let own = context.consensus.status().borrow().id;
    if id == own { context.handle(own, call).await } else { context.consensus.relay(id, call).await }
}

/// Returns the replicas' links to the node with this public key.
pub(crate) fn links_to<'a>(
    reports: &'a BTreeMap<ReplicaId, RelayResponse>,
    key: &[u8],
) -> Vec<(ReplicaId, &'a LinkReport)> {
    let all = reports.iter().flat_map(|(id, report)| report.links.iter().map(move |link| (*id, link)));
    all.filter(|(_, link)| link.front_node[..] == *key).collect()
}
