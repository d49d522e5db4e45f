//! Shows the cluster's generation to a proxy's fence, and suspends a replica whose cluster must not act.

use super::ReceiptSource;
use mux_proto::mux::proxy::v1::fence_status::Verdict;
use mux_proto::mux::proxy::v1::{CheckFenceRequest, FenceStatus};
use mux_raft::machine::State;
use mux_raft::suspension::MarkCause;
use mux_raft::types::NodePubkey;
use muxd_front_node::{Generation, GenerationSource, LndClient, LndError};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const INTERVAL: Duration = Duration::from_secs(1);

/// How long a refusal counts if the proxy has not repeated it.
const WAITING_REMEMBERED: Duration = Duration::from_secs(60);

/// What a replica last learned about a front node's fence.
#[derive(Clone, Debug, Default)]
pub enum FenceView {
    /// The replica is not connected, or the proxy has not responded yet.
    #[default]
    Unknown,
    /// There is no proxy.
    Absent,
    Present(Box<FenceStatus>),
}

impl FenceView {
    /// Returns whether the node's proxy does not serve this cluster.
    pub fn refuses(&self) -> bool {
        matches!(self, Self::Present(status) if status.verdict() != Verdict::Current)
    }
}

/// A front node's verdict, with the node's alias and the verdict's time.
type HeardVerdict = (Verdict, String, Instant);

/// The last verdict at each endpoint of each front node. Clones share them.
///
/// A restore cannot fence the proxy of a standby LND, so that proxy's verdict must not replace another's after a failover.
#[derive(Clone, Default)]
pub(in crate::link) struct FenceVerdicts(Arc<Mutex<BTreeMap<(NodePubkey, String), HeardVerdict>>>);

impl FenceVerdicts {
    fn record(&self, node: NodePubkey, endpoint: &str, alias: &str, verdict: Verdict) {
        self.0.lock().insert((node, endpoint.to_owned()), (verdict, alias.to_owned(), Instant::now()));
    }

    /// Returns the alias of a node with one of these verdicts.
    fn find(&self, verdicts: &[Verdict]) -> Option<String> {
        let mut all = self.0.lock();
        all.retain(|_, (verdict, _, at)| *verdict == Verdict::Current || at.elapsed() < WAITING_REMEMBERED);
        all.values().find(|(verdict, ..)| verdicts.contains(verdict)).map(|(_, alias, _)| alias.clone())
    }

    /// Returns whether the proxy at this endpoint last said that it serves this cluster.
    pub(in crate::link) fn is_current(&self, node: NodePubkey, endpoint: &str) -> bool {
        matches!(self.0.lock().get(&(node, endpoint.to_owned())), Some((Verdict::Current, ..)))
    }

    fn holds_a_node(&self) -> bool {
        self.find(&[Verdict::Current]).is_some()
    }

    /// A cluster that has a node may have accepted payments, so it goes on. Otherwise a quorum at one proxy stops it at all.
    fn may_take_over(&self) -> bool {
        self.holds_a_node() || self.find(&[Verdict::Contested]).is_none()
    }

    /// Returns the alias of a node whose proxy serves another cluster, or has not yet ruled that out.
    pub(in crate::link) fn node_of_other_cluster(&self) -> Option<String> {
        self.find(&[Verdict::Waiting, Verdict::Ready, Verdict::Contested, Verdict::Conflicting])
    }

    fn suspension(&self) -> Option<String> {
        let alias = self.node_of_other_cluster().filter(|_| !self.holds_a_node())?;
        Some(format!("this restored cluster waits until no other cluster with a quorum uses {alias}"))
    }
}

/// Returns the source of this replica's generation, unless the links were started without the cluster's keys.
pub(in crate::link) fn generation_source(source: &ReceiptSource) -> Option<GenerationSource> {
    let (seed, consensus, known) =
        (source.key.as_ref()?.fingerprint(), Arc::clone(&source.consensus), OnceLock::new());
    Some(Arc::new(move || {
        // The token never changes once the replica has a state.
        let token = known.get().copied().or_else(|| {
            let token =
                consensus.state().read(|state| has_state(state).then(|| state.restore.fence_token()))?;
            Some(*known.get_or_init(|| token))
        });
        Generation { seed, token: token.unwrap_or_default() }
    }))
}

fn has_state(state: &State) -> bool {
    state.applied().index > 0
}

/// Asks the proxy once per second. Never returns.
pub(in crate::link) async fn follow_fence(
    source: &ReceiptSource,
    client: &LndClient,
    alias: &str,
    view: &RwLock<FenceView>,
) {
    if source.key.is_none() {
        return std::future::pending().await;
    }
    loop {
        // The link reports a proxy that does not respond.
        let _ = ask_fence(source, client, alias, view).await;
        sleep(INTERVAL).await;
    }
}

/// Asks the proxy, takes the node over if the cluster may, and publishes the verdict. Waits until the replica has a state.
pub(super) async fn ask_fence(
    source: &ReceiptSource,
    client: &LndClient,
    alias: &str,
    view: &RwLock<FenceView>,
) -> Result<Option<FenceStatus>, LndError> {
    let (consensus, verdicts, suspension) =
        (&*source.consensus, &source.verdicts, source.consensus.state().suspension());
    let mut applied = consensus.state().watch();
    while !consensus.state().read(has_state) && applied.changed().await.is_ok() {}
    let (time_ms, has_fenced) =
        consensus.state().read(|state| (state.time_ms(), state.restore.has_fenced_a_proxy()));
    let own = suspension.get();
    let request = CheckFenceRequest {
        log_time_ms: if consensus.suspension().is_some() { 0 } else { time_ms },
        take_over: own.record.mark.is_none() && verdicts.may_take_over(),
        has_fenced: own.has_fenced || has_fenced,
        ..Default::default()
    };
    let answer = client.check_fence(request).await;
    match &answer {
        Ok(Some(status)) => {
            if status.verdict() == Verdict::Superseded
                && consensus.state().read(|state| state.has_used(&source.node))
            {
                let reason = format!(
                    "this cluster is fenced: a restored cluster has taken over {alias}, so use that cluster"
                );
                suspension.suspend(own.record.revision, MarkCause::Superseded, reason);
            }
            verdicts.record(source.node, client.endpoint(), alias, status.verdict());
            *view.write() = FenceView::Present(Box::new(status.clone()));
        }
        Ok(None) => *view.write() = FenceView::Absent,
        Err(_) => {}
    }
    let reason = verdicts.suspension();
    if suspension.mark().is_none() && consensus.suspension() != reason {
        match &reason {
            Some(reason) => tracing::warn!("taking no work, because {reason}"),
            None => tracing::info!("the proxies serve this cluster"),
        }
        consensus.set_suspension(reason);
    }
    answer
}

#[cfg(test)]
mod tests {
    use super::*;
    use Verdict::{Conflicting, Contested, Current, Waiting};

    #[tokio::test]
    async fn a_failover_of_lnd_does_not_suspend_the_restored_cluster() {
        let verdicts = FenceVerdicts::default();
        for (endpoint, verdict) in [("leader", Current), ("standby", Waiting)] {
            verdicts.record(NodePubkey([2; 33]), endpoint, "alice", verdict);
        }
        assert_eq!((verdicts.suspension(), verdicts.node_of_other_cluster()), (None, Some("alice".into())));
    }

    #[tokio::test(start_paused = true)]
    async fn a_restored_cluster_is_suspended_while_it_waits_for_its_first_front_node() {
        for (given, is_suspended, may_take_over) in [
            (vec![], false, true),
            (vec![Waiting], true, true),
            (vec![Waiting, Contested], true, false),
            (vec![Current, Contested, Conflicting], false, true),
        ] {
            let verdicts = FenceVerdicts::default();
            for (verdict, node) in given.iter().zip(0..) {
                verdicts.record(NodePubkey([node; 33]), "proxy:10019", "alice", *verdict);
            }
            assert_eq!(
                (verdicts.suspension().is_some(), verdicts.may_take_over()),
                (is_suspended, may_take_over),
                "{given:?}"
            );
            sleep(WAITING_REMEMBERED).await;
            assert_eq!(verdicts.suspension(), None, "{given:?}");
        }
    }
}
