use crate::replica::core::LocalReplica;
use crate::replica::peer_status::{level_allowed_by, peer_status_within};
use crate::types::{ReplicaId, StoreId};
use futures::stream::{FuturesUnordered, StreamExt as _};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Interval at which all members are queried again while a response is missing.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// Maximum age of a usable response. A member that responded earlier may run a different version by now.
pub(super) const FRESH: Duration = Duration::from_secs(1);

/// The highest allowed feature level and the store id of each member that responded.
pub(super) type VersionReports = BTreeMap<ReplicaId, VersionReport>;
pub(super) type VersionReport = (u16, Option<StoreId>);

/// The result of the most recently sent query that has completed, for each member.
#[derive(Debug, Default)]
struct VersionPoll(BTreeMap<ReplicaId, VersionPollResult>);

#[derive(Debug)]
struct VersionPollResult {
    question: u32,
    at: Instant,
    /// The response. `None` if the member was unreachable or rejected the request.
    answer: Option<VersionReport>,
}

impl VersionPoll {
    fn hear(&mut self, id: ReplicaId, heard: VersionPollResult) {
        // On a bad network, responses can arrive out of order.
        if self.0.get(&id).is_none_or(|last| last.question <= heard.question) {
            self.0.insert(id, heard);
        }
    }

    /// Returns whether every member has either responded recently or is known to be unreachable.
    fn is_complete(&self, members: &[(ReplicaId, String)], now: Instant) -> bool {
        members
            .iter()
            .all(|(id, _)| self.0.get(id).is_some_and(|heard| heard.answer.is_none() || heard.is_fresh(now)))
    }

    fn fresh(self, now: Instant) -> VersionReports {
        let fresh = self.0.into_iter().filter(|(_, heard)| heard.is_fresh(now));
        fresh.filter_map(|(id, heard)| Some((id, heard.answer?))).collect()
    }
}

impl VersionPollResult {
    fn is_fresh(&self, now: Instant) -> bool {
        now.duration_since(self.at) <= FRESH
    }
}

/// Queries the status of all members, for at most `limit`. No returned response is older than [`FRESH`] plus its
/// transit time: while one member is slow, the others are queried again.
pub(super) async fn poll_members(local: &LocalReplica, limit: Duration) -> VersionReports {
    let members = local.other_members();
    let (mut poll, mut questions) = (VersionPoll::default(), FuturesUnordered::new());
    let mut next = Instant::now();
    let (end, mut question) = (next + limit, 0_u32);
    while !poll.is_complete(&members, Instant::now()) {
        tokio::select! {
            biased;
            Some((id, heard)) = questions.next() => poll.hear(id, heard),
            () = sleep_until(end) => break,
            () = sleep_until(next) => {
                questions.extend(members.iter().map(|(id, address)| async move {
                    let sent_at = Instant::now();
                    let status = peer_status_within(local, limit, *id, address).await.ok();
                    // Discard a late response: if this process was stalled, the response may be arbitrarily old.
                    let in_time = status.filter(|_| sent_at.elapsed() <= limit);
                    let answer = in_time.map(|status| {
                        (level_allowed_by(&status), StoreId::try_from(status.store.as_ref()).ok())
                    });
                    (*id, VersionPollResult { question, at: Instant::now(), answer })
                }));
                question += 1;
                next += ASK_AGAIN;
            }
        }
    }
    poll.fresh(Instant::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heard(question: u32, at: Instant, level: Option<u16>) -> VersionPollResult {
        let answer = level.map(|level| (level, None));
        VersionPollResult { question, at, answer }
    }

    #[test]
    fn a_poll_is_complete_when_every_member_responded_recently_or_is_unreachable() {
        let start = Instant::now();
        let after = |ms| start + Duration::from_millis(ms);
        let members = [(2, String::new()), (3, String::new())];
        let levels = |poll: VersionPoll, now| -> Vec<(ReplicaId, u16)> {
            poll.fresh(now).into_iter().map(|(id, answer)| (id, answer.0)).collect()
        };
        let mut poll = VersionPoll::default();
        assert!(poll.is_complete(&[], start), "a poll of no members is complete");
        poll.hear(2, heard(0, start, Some(3)));
        assert!(!poll.is_complete(&members, start));
        poll.hear(3, heard(0, after(900), Some(3)));
        assert!(poll.is_complete(&members, after(1_000)));
        assert!(!poll.is_complete(&members, after(1_001)), "the first response is too old");
        poll.hear(2, heard(2, after(1_100), Some(1)));
        poll.hear(2, heard(1, after(1_200), Some(3)));
        assert!(poll.is_complete(&members, after(1_200)));
        assert_eq!(levels(poll, after(1_200)), [(2, 1), (3, 3)], "the response to the later query wins");

        let mut gone = VersionPoll::default();
        gone.hear(2, heard(0, start, Some(3)));
        gone.hear(2, heard(1, after(500), None));
        gone.hear(3, heard(0, after(600), Some(3)));
        assert!(gone.is_complete(&members, after(600)), "an unreachable member is not awaited");
        assert_eq!(levels(gone, after(600)), [(3, 3)], "its earlier response is discarded");
    }
}
