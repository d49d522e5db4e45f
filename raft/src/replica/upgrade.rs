//! Raises the cluster's feature level and registers each member's data directory. The leader proposes both based on the
//! versions and store ids that the members report (see `poll`).

mod poll;

use super::core::{LocalReplica, ReplicaCore};
use super::members::leads_with_quorum;
use super::peer_status::{ANSWER_MAX, ANSWER_TIMEOUT, peer_status_within, program};
use super::propose::{ProposalOutcome, Proposer};
use crate::consensus::ProposeError;
use crate::machine::Command;
use crate::machine::level::{self, HOLD_VARIABLE, version_of};
use crate::mutant::{Mutant, planted};
use crate::types::ReplicaId;
use poll::{FRESH, VersionReports, poll_members};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// Interval between checks whether the members must be polled.
const STEP: Duration = Duration::from_millis(100);
const PAUSE: Duration = Duration::from_millis(20);
/// Interval at which the leader polls the members while it waits to raise the feature level, to register a data
/// directory, or for a member to reach its front nodes.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// Interval at which the members' versions are polled when they are only needed for display.
const SHOW_EVERY: Duration = Duration::from_secs(10);
/// Interval between log lines that explain why the feature level cannot be raised.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// Polls the members' versions. On the leader, also raises the cluster's feature level to the highest that all members
/// support.
pub(crate) async fn keep_feature_level(core: Arc<ReplicaCore>) {
    let mut polled_at: Option<Instant> = None;
    let mut logged_at: Option<Instant> = None;
    // Whether the next poll uses the longer timeout. Set when a poll found no new data directory to register, so that
    // any unregistered ones belong to members that did not respond in time.
    let mut patient = false;
    loop {
        core.local.beat.next(STEP).await;
        let leads = core.local.leader() == Some(core.local.id);
        let rises = leads && core.local.feature_level() < core.local.known_peers.feature_level_max();
        let enrols = leads && lacks_stores(&core.local);
        let soon = rises || enrols || (leads && any_member_reaches_less(&core.local));
        let pause = if soon { ASK_EVERY } else { SHOW_EVERY };
        if polled_at.is_some_and(|polled_at| polled_at.elapsed() < pause) {
            continue;
        }
        polled_at = Some(Instant::now());
        // On a bad network, contact with a quorum is intermittent. Wait for it before polling, so that the responses
        // stay fresh.
        let may = (rises || enrols) && leads_with_quorum(core.local.status.subscribe(), core.local.id).await;
        // Raising the level needs a response from every member, so use the longer timeout.
        let limit = if may && (rises || patient) { ANSWER_MAX } else { ANSWER_TIMEOUT };
        let answers = poll_members(&core.local, limit).await;
        // Raise the feature level first, because version reports go stale, whereas data directory ids never change.
        let raised = may && rises && raise(&core, &answers).await;
        patient = may && enrol(&core.proposer, &answers).await == 0;
        if rises && !raised && logged_at.is_none_or(|logged_at| logged_at.elapsed() >= LOG_EVERY) {
            logged_at = Some(Instant::now());
            let level = core.local.feature_level();
            tracing::info!(level, why = %held_back_by(&core.local, level), "the feature level cannot be raised yet");
        }
    }
}

/// Raises the feature level if possible, and returns whether it did. *Every* member must have just responded, because
/// one may have been downgraded. The increase is therefore proposed promptly or not at all.
///
/// The exception is the first increase in a new cluster, which does not wait for an initial member that has never
/// responded. Otherwise the cluster would take payments without the guarantees of the later levels.
///
/// The level is not raised while a replica is joining, because that replica was checked against the current level.
async fn raise(core: &ReplicaCore, answers: &VersionReports) -> bool {
    let deadline = Instant::now() + FRESH;
    let Ok(_nobody_joins) = timeout_at(deadline, core.membership.joining.lock()).await else { return false };
    let level = core.local.feature_level();
    let is_exempt = |id: &ReplicaId| {
        level == level::FIRST
            && core.local.initial_members.contains_key(id)
            && core.local.known_peers.is_absent_since_bootstrap(*id)
    };
    let all = core.local.other_members().iter().all(|(id, _)| answers.contains_key(id) || is_exempt(id));
    let others = answers.values().map(|(allowed, _)| *allowed);
    let known = others.fold(core.local.known_peers.feature_level_max(), u16::min);
    let early = planted(Mutant::LevelTooEarly);
    let (all, known) = if early { (true, core.local.known_peers.feature_level_max()) } else { (all, known) };
    let known =
        if awaited_nodes(&core.local).is_empty() { known } else { known.min(level::SINCE.hold_nodes - 1) };
    if !all || known <= level {
        return false;
    }
    let command = Command::raise_feature_level_to(known);
    loop {
        match core.proposer.propose_here(&command, None, deadline).await {
            ProposalOutcome::Committed(_) => {
                tracing::info!(
                    from = level,
                    to = known,
                    "raised the feature level: every responding member supports it"
                );
                return true;
            }
            // The leader's lease has expired since the check, or leadership is moving.
            ProposalOutcome::NotLeader { .. }
                if core.local.leader() == Some(core.local.id) && Instant::now() + PAUSE < deadline =>
            {
                sleep(PAUSE).await;
            }
            ProposalOutcome::Unknown(why) => {
                tracing::info!(
                    from = level,
                    to = known,
                    why,
                    "proposed a higher feature level; will retry if it was not committed"
                );
                return true;
            }
            attempt => {
                tracing::debug!(?attempt, "failed to raise the feature level");
                return false;
            }
        }
    }
}

/// Returns the aliases of the enabled front nodes that this replica has not seen run a supported release.
fn awaited_nodes(local: &LocalReplica) -> Vec<String> {
    let Some(supported) = local.supported_nodes.as_ref().map(|nodes| nodes.lock().clone()) else {
        return Vec::new();
    };
    local.cell.read(|state| {
        let awaited =
            state.cluster.active_front_nodes().filter(|front| supported.get(&front.node) != Some(&true));
        awaited.filter(|_| !state.rules.hold_nodes).map(|front| front.alias.clone()).collect()
    })
}

/// Permanently registers the store ids of this replica and the members that responded. Returns how many of them were
/// not registered before.
async fn enrol(proposer: &Proposer, answers: &VersionReports) -> usize {
    if proposer.local.feature_level() < level::SINCE.stores {
        return 0;
    }
    let mut lacking = 0;
    let others = answers.iter().filter_map(|(id, (_, store))| store.map(|store| (*id, store)));
    for (replica, store) in others.chain([(proposer.local.id, proposer.local.peers.stores().own())]) {
        if proposer.local.cell.read(|state| state.cluster.members.store_of(replica)).is_some() {
            continue;
        }
        lacking += 1;
        let deadline = Instant::now() + proposer.local.timing.propose;
        let attempt = proposer.propose_here(&Command::EnrolStore { replica, store }, None, deadline).await;
        tracing::info!(replica, %store, attempt = attempt.to_string(), "registering the id of a replica's data directory in the Raft log");
    }
    lacking
}

/// Returns whether any member's store id is not registered in the Raft log yet.
fn lacks_stores(local: &LocalReplica) -> bool {
    let ids: Vec<_> = local.other_members().into_iter().map(|(id, _)| id).chain([local.id]).collect();
    local.cell.read(|state| {
        state.rules.stores && ids.iter().any(|id| state.cluster.members.store_of(*id).is_none())
    })
}

/// Returns whether any member reported that it cannot reach a front node that this replica can reach.
fn any_member_reaches_less(local: &LocalReplica) -> bool {
    local.other_members().iter().any(|(id, _)| local.known_peers.reaches_less(*id))
}

/// Explains why the cluster's feature level is not above `level`, from this replica's view.
pub(super) fn held_back_by(local: &LocalReplica, level: u16) -> String {
    let mut unknown = Vec::new();
    let mut old = Vec::new();
    let ids = local.other_members().into_iter().map(|(id, _)| id).chain([local.id]);
    for id in ids {
        match local.known_peers.program_of(id) {
            None => unknown.push(format!("replica {id} has not reported its version yet")),
            Some(program) if program.feature_level_max <= level => {
                let known = program.feature_level_max;
                old.push(format!("replica {id} runs {program}, which supports up to level {known}"));
            }
            Some(_) if local.known_peers.hold_of(id).is_some_and(|hold| hold <= level) => {
                old.push(format!("replica {id} holds the level, because it runs with {HOLD_VARIABLE}"));
            }
            Some(_) => {}
        }
    }
    old.append(&mut unknown);
    if level + 1 == level::SINCE.hold_nodes {
        let why =
            |alias| format!("front node {alias} is too old or unreachable: upgrade, start or disable it");
        old.extend(awaited_nodes(local).into_iter().map(why));
    }
    if old.is_empty() {
        "the level will be raised once all members respond to the leader at about the same time and no replica is joining"
            .into()
    } else {
        old.join("; ")
    }
}

/// Checks that a new replica can become a member. It must respond before `until` and support the cluster's feature
/// level, because it would stop at the first entry that it cannot decode.
///
/// # Errors
/// [`ProposeError::Unavailable`] with advice for the operator.
pub(super) async fn check_newcomer(
    local: &LocalReplica,
    id: ReplicaId,
    address: &str,
    until: Instant,
) -> Result<(), ProposeError> {
    let limit = until.saturating_duration_since(Instant::now());
    let status = peer_status_within(local, limit, id, address).await.map_err(|status| {
        let reason = status.message();
        ProposeError::Unavailable(format!(
            "replica {id} at {address} does not answer ({reason}): start it before it is added"
        ))
    })?;
    let (program, level) = (program(&status), local.feature_level());
    if program.feature_level_max >= level {
        return Ok(());
    }
    Err(ProposeError::Unavailable(format!(
        "the cluster is at feature level {level}, which needs muxd {} or later; replica {id} runs {program}: \
         upgrade it before it is added",
        version_of(level)
    )))
}
