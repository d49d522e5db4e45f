//! Who holds which front node's stream: the leader's task.
//!
//! The assignment is in the log, so that every replica follows the same one. It decides only who connects;
//! safety rests on sessions and on LND's single stream. What is decided is pure (`Planner`); this
//! task feeds it and proposes what it says. A dead owner shows by its connections, one that stands still by
//! not answering: [`RaftStatus::silent`](mux_raft::consensus::RaftStatus::silent).

mod liveness;
mod planner;
mod vacancy;

use crate::link::config::LinksConfig;
use mux_raft::consensus::Consensus;
use mux_raft::machine::Command;
use planner::Planner;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use vacancy::Vacancies;

/// How long one proposal may take; whatever is still needed then is proposed again.
const PROPOSAL_DEADLINE: Duration = Duration::from_secs(1);

/// Runs until stopped; does nothing unless this replica leads.
pub(crate) async fn run(
    config: Arc<LinksConfig>,
    consensus: Arc<dyn Consensus>,
    draining: watch::Receiver<bool>,
    stop: CancellationToken,
) {
    let started = Instant::now();
    let mut planner = Planner::new(Arc::clone(&config));
    let mut raft = consensus.status();
    let (mut vacancies, ended) = (Vacancies::default(), consensus.gone());
    // It may lead already.
    let (beat, mut leads, mut pace) = (consensus.beat(), true, config.assign.interval);
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            // Whoever does not lead has nothing to do before that changes.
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
        // While every stream is held there is less hurry.
        let all_held = vacant.iter().all(|vacancy| vacancy.lasts.is_zero());
        pace = config.assign.interval * if all_held { 2 } else { 1 };
        planner.observe(&status, ended.borrow().clone(), now);
        let is_draining = *draining.borrow();
        let commands = consensus.state().read(|state| planner.plan(state, &status, is_draining, now));
        for command in commands {
            if let Command::AssignLink { node, replica } = &command {
                tracing::info!(front_node = %node.short(), ?replica, "assigning the link");
            }
            propose(&*consensus, command).await;
        }
    }
}

fn show(vacancy: &vacancy::Vacancy) {
    let vacancy::Vacancy { alias, lasts, is_alarming } = vacancy;
    metrics::gauge!("mux_lnd_stream_missing_seconds", "node" => alias.clone()).set(lasts.as_secs_f64());
    if *is_alarming {
        tracing::error!(
            front_node = %alias, seconds = lasts.as_secs(),
            "ALARM: no replica holds this front node's interceptor stream: while LND runs it fails every new HTLC, and payers \
             remember that for minutes. See that it runs and that replicas reach it (muxcli status)"
        );
    }
}

/// Somebody else judges now.
fn show_none_vacant(state: &mux_raft::machine::State) {
    for front in state.front_nodes() {
        metrics::gauge!("mux_lnd_stream_missing_seconds", "node" => front.alias.clone()).set(0.0);
    }
}

async fn propose(consensus: &dyn Consensus, command: Command) {
    match timeout(PROPOSAL_DEADLINE, consensus.propose(command, None)).await {
        Ok(Ok(_)) => {}
        Ok(Err(error)) => tracing::debug!(%error, "assignment was not proposed"),
        Err(_) => tracing::debug!("assignment was not committed in time"),
    }
}
