//! Decides when a cluster may serve after all its replicas were down, or after an operator has lifted its suspension.

use super::journal::{Comparison, Evidence};
use mux_raft::consensus::Consensus;
use mux_raft::machine::State;
use mux_raft::machine::model::FrontNode;
use mux_raft::suspension::SuspensionState;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the cluster waits for all proxies. One that was down before a rollback knows less than the others.
pub(super) const ALL_PROXIES_WAIT: Duration = Duration::from_secs(5);

const POLL: Duration = Duration::from_millis(20);

/// Lets this replica serve whenever the proxies have confirmed its state. `comparisons` has one element per front node. Never returns.
pub(super) async fn confirm_state(
    consensus: &dyn Consensus,
    comparisons: impl Fn() -> Vec<Option<Comparison>>,
) {
    let suspension = consensus.state().suspension();
    let mut changes = suspension.subscribe();
    while changes.wait_for(SuspensionState::is_comparing).await.is_ok() {
        let revision = suspension.revision();
        // Only the current state names all front nodes.
        let (is_current, since) = (consensus.unconfirmed_read_barrier().await.is_ok(), Instant::now());
        while is_current && suspension.awaits_proxies() && suspension.revision() == revision {
            let current =
                |one: Option<Comparison>| one.filter(|one| one.revision == revision).map(|one| one.evidence);
            let evidence: Vec<_> = comparisons().into_iter().map(current).collect();
            let lacks_answer = revision == 0
                && evidence.iter().all(Option::is_none)
                && consensus.state().read(may_be_of_0_9);
            if !lacks_answer && may_serve(&evidence, suspension.get().record.expects_head, since.elapsed()) {
                tracing::info!("no proxy has newer data than the replicas, so the cluster serves");
                suspension.confirm(revision);
            }
            sleep(POLL).await;
        }
        sleep(POLL).await;
    }
}

/// Returns whether version 0.9.0 may have used a front node with this state. It did not record that a proxy has stored a head.
fn may_be_of_0_9(state: &State) -> bool {
    let is_used = |front: &FrontNode| front.last_session > 0 && !state.restore.awaits_check(&front.node);
    !state.rules.heads && state.cluster.front_nodes().any(is_used)
}

/// `evidence` is `None` for a front node that has not been compared.
fn may_serve(evidence: &[Option<Evidence>], expects_head: bool, waited: Duration) -> bool {
    let has_waited = !evidence.contains(&None) || waited >= ALL_PROXIES_WAIT;
    let has_no_journal = evidence.iter().all(|one| *one == Some(Evidence::NoJournal));
    has_waited && (evidence.contains(&Some(Evidence::Head)) || !expects_head || has_no_journal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use Evidence::{Head, NoHead, NoJournal};

    #[test]
    fn the_cluster_waits_briefly_for_all_proxies_and_without_limit_for_one_head() {
        for (evidence, expects_head, at_once, later) in [
            (vec![], true, true, true),
            (vec![Some(Head), Some(NoHead)], true, true, true),
            (vec![Some(Head), None], true, false, true),
            (vec![Some(NoHead), Some(NoJournal)], true, false, false),
            (vec![Some(NoJournal), None], true, false, false),
            (vec![Some(NoJournal), Some(NoJournal)], true, true, true),
            (vec![Some(NoHead)], false, true, true),
            (vec![None], false, false, true),
        ] {
            let found =
                [Duration::ZERO, ALL_PROXIES_WAIT].map(|waited| may_serve(&evidence, expects_head, waited));
            assert_eq!(found, [at_once, later], "{evidence:?} {expects_head}");
        }
    }
}
