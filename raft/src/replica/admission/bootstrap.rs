use super::new_cluster::{BootstrapRules, BootstrapStep};
use super::reminder::WaitMessageThrottle;
use super::stale_log::refuse_stale_log;
use crate::machine::State;
use crate::mutant::{Mutant, planted};
use crate::network::ParticipationLevel;
use crate::replica::core::{LocalReplica, ReplicaCore};
use crate::replica::peer_status::{PeerStatus, PeerStatuses, ask, check_levels, leaders_named};
use crate::types::{LogIndex, ReplicaId};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Poll interval while this replica is ready to bootstrap and waits for the others to be ready too.
const READY_PAUSE: Duration = Duration::from_millis(50);
/// Time to wait for the remaining initial members when a bootstrap marker allows a majority to bootstrap. They usually
/// start at about the same time, and one of them may have existing data.
const LATECOMERS: Duration = Duration::from_secs(3);
const LOG_EVERY: Duration = Duration::from_secs(10);

/// The conclusion that a replica with an empty store draws from its peers' status.
#[derive(Debug, PartialEq, Eq)]
enum EmptyStoreCheck {
    /// A peer has replicated to this id before, so the replica has lost its disk. It must not rejoin under this id.
    LostLog,
    /// The replica was removed from the cluster.
    Retired,
    /// The leader has no record of replicating to this id. The replica may vote once it has applied `upto`, the end of
    /// the leader's log, which covers every entry that it could ever have had. `added` is set if it is already a
    /// member.
    Joins { upto: LogIndex, added: bool },
    /// There is no leader and no peer knows this replica. The cluster may not exist yet.
    NobodyLeads,
}

/// Checks that this replica may participate in the cluster, and admits it. If there is no cluster yet, an initial
/// member bootstraps one with the others, and any other replica waits for a leader.
pub(crate) async fn bootstrap_or_join(core: Arc<ReplicaCore>) {
    if let Err(error) = await_admission(&core).await {
        core.local.latch.trip(error.to_string());
    }
    core.founding.wait_for(None);
}

async fn await_admission(core: &ReplicaCore) -> io::Result<()> {
    let log = &core.local.log;
    if let Some(upto) = log.probation() {
        // Check the log even though this replica may not vote yet. The data directory may be an outdated copy from
        // before the replica caught up and acknowledged more entries.
        refuse_stale_log(core, log).await?;
        return serve_probation(core, upto, log.end().is_some()).await;
    }
    if !log.is_pristine() {
        refuse_stale_log(core, log).await?;
        clear(&core.local);
        return Ok(());
    }
    // A replica that is not an initial member does not take part in the bootstrap. Only a leader can confirm that its
    // id is new.
    let founds = core.local.initial_members.contains_key(&core.local.id);
    let mut reminder = WaitMessageThrottle::new();
    // Initial members may have been replaced, so also query the leaders that the remaining ones report.
    let mut named = BTreeMap::new();
    let mut since = None;
    loop {
        let statuses = ask(&core.local, others(&core.local, &named).iter()).await;
        check_levels(&core.local, &statuses)?;
        named.extend(leaders_named(&statuses));
        if core.local.peers.stores().is_nameless()
            && let Some(waits) = core.membership.ask_for_seat(&statuses).await?
        {
            report_wait(core, &mut reminder, &named, waits);
            sleep(RETRY_PAUSE).await;
            continue;
        }
        match find(&statuses) {
            EmptyStoreCheck::LostLog if planted(Mutant::WipedReplicaVotes) => {
                clear(&core.local);
                return Ok(());
            }
            EmptyStoreCheck::LostLog => {
                return Err(io::Error::other(format!(
                    "the store is empty, but others have replicated to replica {} before; a replica that \
                     lost its disk must join under a new id",
                    core.local.id
                )));
            }
            EmptyStoreCheck::Retired => {
                return Err(io::Error::other(format!(
                    "replica {} was removed from the cluster; its id cannot be reused: join under a new id",
                    core.local.id
                )));
            }
            EmptyStoreCheck::Joins { upto, added } => {
                log.set_probation(Some(upto)).await?;
                return serve_probation(core, upto, added).await;
            }
            EmptyStoreCheck::NobodyLeads => {}
        }
        let waits = if founds {
            match next_bootstrap_step(core, &statuses, &mut since) {
                BootstrapStep::Begin => {
                    begin_cluster(core).await;
                    return Ok(());
                }
                BootstrapStep::Ready => {
                    sleep(READY_PAUSE).await;
                    continue;
                }
                BootstrapStep::Wait(why) => why,
            }
        } else {
            "no leader is reachable: start the cluster that this replica should join".to_owned()
        };
        report_wait(core, &mut reminder, &named, waits);
        sleep(RETRY_PAUSE).await;
    }
}

async fn begin_cluster(core: &ReplicaCore) {
    core.local.known_peers.note_bootstrap();
    // A new cluster has nothing to compare yet. Each link still compares its own proxy before it acts.
    core.local.cell.suspension().confirm(0);
    clear(&core.local);
    core.founding.begin_cluster(&core.local).await;
}

/// Returns the peers to query: the configured initial members and the leaders that they reported.
fn others(local: &LocalReplica, named: &BTreeMap<ReplicaId, String>) -> BTreeMap<ReplicaId, String> {
    let known = local.initial_members.iter().chain(named);
    let others = known.filter(|(id, _)| ![local.id, local.seat].contains(id));
    others.map(|(id, address)| (*id, address.clone())).collect()
}

/// Decides the next bootstrap step when there is no cluster yet. `since` is when a majority of the initial members
/// began to respond.
fn next_bootstrap_step(
    core: &ReplicaCore,
    statuses: &PeerStatuses,
    since: &mut Option<Instant>,
) -> BootstrapStep<String> {
    let rules = BootstrapRules::of(&core.local, &core.founding, statuses, *since, LATECOMERS);
    let majority = rules.is_majority(rules.answering(statuses));
    *since = if majority { since.or_else(|| Some(Instant::now())) } else { None };
    let next = rules.judge(statuses);
    core.founding.set_ready_to_found(!matches!(next, BootstrapStep::Wait(_)));
    match next {
        BootstrapStep::Ready => BootstrapStep::Ready,
        BootstrapStep::Begin => BootstrapStep::Begin,
        BootstrapStep::Wait(why) => BootstrapStep::Wait(rules.explain(&why)),
    }
}

/// Sets the status field that explains why this replica has not joined yet, and logs that reason periodically.
fn report_wait(
    core: &ReplicaCore,
    reminder: &mut WaitMessageThrottle,
    named: &BTreeMap<ReplicaId, String>,
    waits: String,
) {
    if reminder.is_due(&waits) {
        let tried = tried(&core.local, named);
        let refusals = core.local.known_peers.refusals();
        let refusals = mux_raft_io::list(refusals.iter().map(|(id, why)| format!("replica {id}: {why}")));
        tracing::warn!(tried, refusals, "the data directory is empty: {waits}");
    }
    core.founding.wait_for(Some(waits));
}

/// Lists the queried peers for a log line: each address, and whether it was configured or reported by a peer.
fn tried(local: &LocalReplica, named: &BTreeMap<ReplicaId, String>) -> String {
    let configured =
        local.initial_members.iter().filter(|(id, _)| **id != local.id && !named.contains_key(id));
    let configured =
        configured.map(|(id, address)| format!("replica {id} at {address} (cluster.initial_members)"));
    let named =
        named.iter().map(|(id, address)| format!("replica {id} at {address} (reported by another replica)"));
    configured.chain(named).collect::<Vec<_>>().join(", ")
}

async fn serve_probation(core: &ReplicaCore, upto: LogIndex, added: bool) -> io::Result<()> {
    let log = &core.local.log;
    tracing::info!(upto, "joining the cluster: this replica will vote once it has caught up");
    core.local.peers.stores().introduce();
    core.local.participation.grant(ParticipationLevel::Append);
    // The leader adds a replacement for an existing member slot automatically, so the operator need not act.
    let waits = (!added && core.local.seat == core.local.id).then(|| how_to_add(&core.local));
    if let Some(waits) = &waits {
        tracing::warn!("{waits}");
    }
    core.founding.wait_for(waits);
    let mut applied = core.local.cell.watch();
    loop {
        let caught_up = timeout(LOG_EVERY, applied.wait_for(|applied| *applied >= upto)).await;
        match caught_up.map(|outcome| outcome.is_ok()) {
            Ok(true) => break,
            Ok(false) => return Ok(()),
            Err(_) if log.end().is_none() && core.local.cell.read(State::applied).index == 0 => {
                if core.local.seat == core.local.id {
                    tracing::warn!("{}", how_to_add(&core.local));
                } else {
                    tracing::info!("replacing replica {}: copying data from the cluster", core.local.seat);
                }
            }
            Err(_) => core.founding.wait_for(None),
        }
    }
    log.set_probation(None).await?;
    clear(&core.local);
    tracing::info!(upto, "caught up: this replica can now vote");
    Ok(())
}

/// Returns the instructions for adding this replica. Being listed in a configuration file does not make it a member.
fn how_to_add(local: &LocalReplica) -> String {
    let address = local.initial_members.get(&local.seat).map_or("HOST:PORT", String::as_str);
    let by_name = if local.comes_back {
        "; it joins automatically if its name is a desired member (muxcli member want)"
    } else {
        ""
    };
    format!(
        "replica {id} is waiting for the leader's log: it is not a member of the cluster until it is added (muxcli member add \
         {id} {address}), even if the configuration files list it{by_name}",
        id = local.id
    )
}

fn clear(local: &LocalReplica) {
    local.peers.stores().introduce();
    local.participation.grant(ParticipationLevel::Vote);
    local.raft.runtime_config().elect(true);
}

fn find(statuses: &PeerStatuses) -> EmptyStoreCheck {
    let remembers = |status: &PeerStatus| status.knows_your_log || status.confirmed.is_some();
    if statuses.iter().any(|(_, status)| remembers(status)) {
        return EmptyStoreCheck::LostLog;
    }
    if statuses.iter().any(|(_, status)| status.retired) {
        return EmptyStoreCheck::Retired;
    }
    match statuses.iter().find(|(_, status)| status.leads) {
        Some((_, leader)) => {
            EmptyStoreCheck::Joins { upto: leader.last_log_index, added: !leader.not_a_member }
        }
        None => EmptyStoreCheck::NobodyLeads,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_store_joins_only_if_a_leader_exists_and_no_peer_knows_an_earlier_log_of_its_id() {
        let new = &PeerStatus::default();
        let follower = &PeerStatus { initialized: true, last_log_index: 9, ..Default::default() };
        let leader = &PeerStatus { leads: true, ..follower.clone() };
        let stranger = &PeerStatus { not_a_member: true, ..leader.clone() };
        let remembers = &PeerStatus { knows_your_log: true, ..leader.clone() };
        let retired = &PeerStatus { retired: true, ..follower.clone() };
        for (others, expected) in [
            (vec![], EmptyStoreCheck::NobodyLeads),
            (vec![new, follower], EmptyStoreCheck::NobodyLeads),
            (vec![follower, leader], EmptyStoreCheck::Joins { upto: 9, added: true }),
            (vec![follower, stranger], EmptyStoreCheck::Joins { upto: 9, added: false }),
            (vec![remembers], EmptyStoreCheck::LostLog),
            (vec![new, remembers], EmptyStoreCheck::LostLog),
            (vec![retired, leader], EmptyStoreCheck::Retired),
        ] {
            let statuses: PeerStatuses = (2..).zip(others.iter().copied().cloned()).collect();
            assert_eq!(find(&statuses), expected, "{others:?}");
        }
    }
}
