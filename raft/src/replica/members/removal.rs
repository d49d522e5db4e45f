use super::Membership;
use crate::blocking::BlockingWork;
use crate::machine::level;
use crate::replica::core::LocalReplica;
use crate::replica::peer_status::{PeerStatus, ask};
use crate::replica::quarantine::set_aside_at_start;
use crate::types::LogIndex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Time without a leader after which this replica checks with its peers whether it is still a member.
const SILENCE: Duration = Duration::from_secs(2);

/// Detects that this replica was removed. A removed replica usually receives no message about its removal, so it queries
/// its peers when it has no leader. If it was removed, it stops participating and reports that in its status.
///
/// An initial member that was never contacted also queries its peers. A peer may reply that its id is registered to
/// another data directory, which stops the replica.
pub(crate) async fn notice_removal(membership: Arc<Membership>) {
    let local = &membership.local;
    let (mut heard, mut was_member) = (Instant::now(), false);
    let is_founder = local.initial_members.contains_key(&local.seat);
    loop {
        local.beat.next(POLL_INTERVAL).await;
        // A replica that lags behind can still receive the membership that no longer lists it.
        was_member |= local.is_member(local.id)
            || local.cell.read(|state| state.cluster.members.retired_replicas().contains(&local.id));
        if local.status.borrow().quorum || !(was_member || is_founder) {
            heard = Instant::now();
        } else if heard.elapsed() >= SILENCE {
            match ask_about_removal(local).await {
                RemovalStatus::Replaced => return membership.restart_empty().await,
                // A replica that never was a member cannot have been removed.
                RemovalStatus::Removed if was_member => break,
                RemovalStatus::Removed | RemovalStatus::Nothing => heard = Instant::now(),
            }
        }
    }
    let reason = format!(
        "replica {} was removed from the cluster: it no longer participates; its data directory is obsolete, \
         and its id must never be used again",
        local.id
    );
    tracing::error!("{reason}");
    local.raft.runtime_config().elect(false);
    // Cannot fail: this is the only place that sets the value.
    let _ = local.removed.set(reason);
}

/// The peers' response to a removal check by a replica without a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RemovalStatus {
    Nothing,
    Removed,
    /// The replica was removed, but its name is a desired member again. It must rejoin with an empty data directory.
    Replaced,
}

impl Membership {
    /// Marks the data directory for quarantine at the next start and stops the replica. Nothing is deleted.
    async fn restart_empty(&self) {
        let (dir, id) = (self.local.data_dir.clone(), self.local.id);
        let noted =
            self.local.peers.blocking().run(BlockingWork::Open, move || set_aside_at_start(&dir, id)).await;
        let reason = match noted.map_err(std::io::Error::other).flatten() {
            Ok(()) => {
                // Cannot fail: this is the only place that sets the value.
                let _ = self.set_aside.set(());
                format!(
                    "replica {id} was removed, but its name is a desired member again: restarting with an empty data directory"
                )
            }
            Err(error) => format!("failed to mark the data directory for quarantine: {error}"),
        };
        self.local.latch.trip(reason);
    }
}

/// Queries the peers whether this replica was removed. Only a peer whose term and log are at least as recent is
/// trusted.
async fn ask_about_removal(local: &LocalReplica) -> RemovalStatus {
    let metrics = local.metrics();
    let mut known: BTreeMap<_, _> = local.configured();
    known.extend(metrics.membership_config.nodes().map(|(id, node)| (*id, node.addr.clone())));
    let statuses = ask(local, known.iter().filter(|(id, _)| **id != local.id)).await;
    let last = metrics.last_log_index.unwrap_or(0);
    // From feature level 2 on, the Raft log records removals. This distinguishes a removed replica from a new one that
    // is not a member because the entry that added it was never committed.
    let announced = local.feature_level() >= level::SINCE.archive;
    let here = LocalLogProgress { term: metrics.current_term, last_log_index: last, announced };
    if local.comes_back && statuses.iter().any(|(_, status)| here.confirms_replacement(status)) {
        return RemovalStatus::Replaced;
    }
    let removed = statuses.iter().any(|(_, status)| here.confirms_removal(status));
    if removed { RemovalStatus::Removed } else { RemovalStatus::Nothing }
}

/// This replica's term and log position, against which the peers' responses are checked.
#[derive(Clone, Copy)]
struct LocalLogProgress {
    term: u64,
    last_log_index: LogIndex,
    /// Whether the feature level records removals permanently in the Raft log.
    announced: bool,
}

impl LocalLogProgress {
    /// Returns whether a peer's status shows that this replica must rejoin with an empty disk. Only the leader is
    /// trusted, because quarantined data is never read again.
    fn confirms_replacement(&self, status: &PeerStatus) -> bool {
        status.leads && status.seat_open && self.confirms_removal(status)
    }

    fn confirms_removal(&self, status: &PeerStatus) -> bool {
        let gone = if self.announced { status.retired } else { status.not_a_member };
        gone && status.term >= self.term && status.last_log_index >= self.last_log_index
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(term: u64, last_log_index: LogIndex) -> PeerStatus {
        PeerStatus { term, last_log_index, ..Default::default() }
    }

    #[test]
    fn a_replica_whose_addition_was_lost_is_not_treated_as_removed() {
        let here = LocalLogProgress { term: 3, last_log_index: 10, announced: true };
        // The leader that was adding the replica lost leadership. The replica is not a member, but was never removed
        // either.
        let lost = PeerStatus { not_a_member: true, ..status(4, 12) };
        assert!(!here.confirms_removal(&lost));
        let retired = PeerStatus { not_a_member: true, retired: true, ..status(4, 12) };
        assert!(here.confirms_removal(&retired));
        let before_announcements = LocalLogProgress { announced: false, ..here };
        assert!(
            before_announcements.confirms_removal(&lost),
            "below feature level 2, not being a member counts as removed"
        );
    }

    #[test]
    fn only_an_up_to_date_leader_can_confirm_that_a_replica_is_to_be_replaced() {
        let here = LocalLogProgress { term: 3, last_log_index: 10, announced: true };
        let leader = PeerStatus { leads: true, retired: true, seat_open: true, ..status(4, 12) };
        assert!(here.confirms_replacement(&leader));
        for other in [
            PeerStatus { leads: false, ..leader.clone() },
            PeerStatus { seat_open: false, ..leader.clone() },
            PeerStatus { retired: false, ..leader.clone() },
            PeerStatus { term: 2, ..leader.clone() },
            PeerStatus { last_log_index: 9, ..leader },
        ] {
            assert!(!here.confirms_replacement(&other), "{other:?}");
        }
    }

    #[test]
    fn a_peer_with_an_older_term_or_shorter_log_cannot_confirm_a_removal() {
        let here = LocalLogProgress { term: 3, last_log_index: 10, announced: true };
        for (term, last, believed) in
            [(3, 10, true), (5, 11, true), (2, 99, false), (3, 9, false), (7, 9, false)]
        {
            let retired = PeerStatus { retired: true, ..status(term, last) };
            assert_eq!(here.confirms_removal(&retired), believed, "term {term}, entry {last}");
        }
    }
}
