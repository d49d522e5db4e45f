//! The leader's task that assigns each front node's link to a replica.
//!
//! Assignments are in the Raft log, so all replicas follow the same ones. They only determine which replica connects:
//! safety depends on sessions and on LND's single interceptor slot. The pure `AssignmentPlanner` makes the decisions, and this
//! task proposes them. A crashed owner is detected by its closed connections, and a stalled one by missing responses
//! ([`RaftStatus::silent`](mux_raft::consensus::RaftStatus::silent)).

mod liveness;
mod mistaken;
mod planner;
mod vacancy;

use crate::link::config::LinksConfig;
use crate::zones::Zones;
use mux_raft::consensus::Consensus;
use mux_raft::machine::Command;
use mux_raft::types::NodePubkey;
use planner::AssignmentPlanner;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use vacancy::VacancyTracker;

/// Timeout for one proposal. A command that is still needed afterwards is proposed again.
const PROPOSAL_DEADLINE: Duration = Duration::from_secs(1);

/// Assigns links while this replica is the leader, until `stop` is cancelled. `proxied` lists the front nodes that have
/// a proxy.
pub(crate) async fn run(
    config: Arc<LinksConfig>,
    consensus: Arc<dyn Consensus>,
    zones: Zones,
    proxied: impl Fn() -> BTreeSet<NodePubkey>,
    draining: watch::Receiver<bool>,
    stop: CancellationToken,
) {
    let started = Instant::now();
    let mut planner = AssignmentPlanner::new(Arc::clone(&config));
    let mut raft = consensus.status();
    let (mut vacancies, ended) = (VacancyTracker::default(), consensus.gone());
    // Start with `leads` set, because this replica may already be the leader.
    let (beat, mut leads, mut pace) = (consensus.beat(), true, config.assign.interval);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            // A follower has nothing to do until its Raft status changes.
            () = beat.next(pace), if leads => {}
            Ok(()) = raft.changed() => {}
        }
        let status = raft.borrow_and_update().clone();
        leads = status.leads;
        let now = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        if !status.leads {
            planner.reset();
            vacancies.forget();
            consensus.state().read(show_none_vacant);
            if let Some(leader) = status.leader.filter(|leader| *leader != status.id) {
                planner.led_by(leader);
            }
            continue;
        }
        let vacant = consensus.state().read(|state| vacancies.look(state, started.elapsed()));
        vacant.iter().for_each(show);
        // Check the assignments half as often while every interceptor stream has an owner.
        let all_held = vacant.iter().all(|vacancy| vacancy.lasts.is_zero());
        pace = config.assign.interval * if all_held { 2 } else { 1 };
        planner.observe(&status, ended.borrow().clone(), now);
        planner.set_replica_zones(zones.learned(&status));
        planner.set_proxied(proxied());
        let is_draining = *draining.borrow();
        let commands = consensus.state().read(|state| planner.plan(state, &status, is_draining, now));
        for command in commands {
            if let Command::AssignLink { node, replica } = &command {
                tracing::info!(front_node = %node.short(), replica, "assigning the front node's link to a replica");
            }
            propose(&*consensus, command).await;
        }
    }
}

fn show(vacancy: &vacancy::StreamVacancy) {
    let vacancy::StreamVacancy { alias, lasts, is_alarming } = vacancy;
    metrics::gauge!("mux_lnd_stream_missing_seconds", "node" => alias.clone()).set(lasts.as_secs_f64());
    if *is_alarming {
        tracing::error!(
            front_node = %alias, seconds = lasts.as_secs(),
            "ALARM: no replica holds this front node's interceptor stream, so LND fails every new HTLC and payers avoid the \
             node for minutes; check that LND is running and that the replicas can reach it (`muxcli status`)"
        );
    }
}

/// Resets the gauges for interceptor streams that no replica holds, because only the leader reports them.
fn show_none_vacant(state: &mux_raft::machine::State) {
    for front in state.cluster.front_nodes() {
        metrics::gauge!("mux_lnd_stream_missing_seconds", "node" => front.alias.clone()).set(0.0);
    }
}

async fn propose(consensus: &dyn Consensus, command: Command) {
    match timeout(PROPOSAL_DEADLINE, consensus.propose(command, None)).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => tracing::debug!(%error, "failed to propose a link assignment"),
        Err(_) => tracing::debug!("timed out waiting for a link assignment to commit"),
    }
}
