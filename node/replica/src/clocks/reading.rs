//! Measures a front node's clock, by asking it whether given times have passed.

use crate::link::old_block_age;
use mux_proto::lnrpc::GetInfoResponse;
use mux_raft::clock::{Clock, OutsideTime};
use mux_raft::machine::cluster::clock::SMALL_ERROR_MS;
use muxd_front_node::LndClient;
use std::ops::Range;
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;

/// Also bounds the error that a slow answer adds to a reading.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// A reading is at most twice this wide.
const PRECISION_MS: u64 = 5_000;

/// The times that a search covers: from 1970 to 2248.
const SEARCHED_MS: Range<u64> = 1_000..1 << 43;

/// How far a block's timestamp may be ahead of the network's time. A longer gap between blocks is very rare, too.
const BLOCK_ERROR_MS: u64 = 2 * 3_600_000;

/// The timeout for the last block. A node does not answer while its chain backend is stalled.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// What a front node has told about the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reading {
    /// Its clock at this monotonic time.
    Clock { time: OutsideTime, at: Duration },
    /// A clock that its own last block contradicts. Either the clock is wrong, or the chain backend is behind.
    Implausible { time: OutsideTime, at: Duration },
    /// The timestamp of its last block. An LND without macaroons tells nothing else.
    Block { time_ms: u64 },
}

impl Reading {
    pub(super) fn clock_at(self, now: Duration) -> Option<OutsideTime> {
        match self {
            Self::Clock { time, at } | Self::Implausible { time, at } => {
                Some(time.after(millis(now.saturating_sub(at))))
            }
            Self::Block { .. } => None,
        }
    }

    /// Returns the node's time if it counts as a source.
    pub(super) fn source_at(self, now: Duration) -> Option<OutsideTime> {
        self.clock_at(now).filter(|_| matches!(self, Self::Clock { .. }))
    }
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Returns what a majority of the clocks show. In a tie, those that are behind the cluster's time lose, because that time
/// has passed. So do those that lag the wall clock by no more than a block can, if another clock confirms it and they do
/// not show the cluster's time. Only if there is no clock do the blocks decide: they confirm a wall clock that is within
/// their error.
pub(super) fn combine(readings: &[Reading], now: Duration, wall_ms: u64, cluster_ms: u64) -> OutsideTime {
    let mut clocks: Vec<_> = readings.iter().filter_map(|reading| reading.source_at(now)).collect();
    if clocks.is_empty() {
        let of_block = |reading: &Reading| match reading {
            Reading::Block { time_ms } if is_recent_block(*time_ms, wall_ms) => OutsideTime::exactly(wall_ms),
            _ => OutsideTime::UNKNOWN,
        };
        return OutsideTime::of_majority(&readings.iter().map(of_block).collect::<Vec<_>>());
    }
    let all = OutsideTime::of_majority(&clocks);
    if all.confirms(wall_ms) || all.contradicts(wall_ms) {
        return all;
    }
    let is_backed = clocks.iter().any(|time| time.confirms(wall_ms));
    clocks.retain(|time| {
        let is_slow = !time.has_reached(wall_ms)
            && time.distance_ms(wall_ms) <= BLOCK_ERROR_MS
            && !time.confirms(cluster_ms);
        time.latest_ms.saturating_add(SMALL_ERROR_MS) >= cluster_ms && !(is_backed && is_slow)
    });
    if clocks.is_empty() { all } else { OutsideTime::of_majority(&clocks) }
}

/// Returns whether a node's clock fits its last block. This protects against a wrong time server that all hosts share.
fn is_plausible(time: OutsideTime, info: &GetInfoResponse) -> bool {
    let Some(block_ms) = block_time_ms(info) else { return true };
    let age_max = info.chains.first().and_then(|chain| old_block_age(&chain.network));
    block_ms <= time.latest_ms.saturating_add(BLOCK_ERROR_MS)
        && age_max.is_none_or(|age_max| time.earliest_ms <= block_ms.saturating_add(millis(age_max)))
}

pub(super) fn is_recent_block(block_ms: u64, wall_ms: u64) -> bool {
    block_ms.abs_diff(wall_ms) <= BLOCK_ERROR_MS
}

fn block_time_ms(info: &GetInfoResponse) -> Option<u64> {
    let time_s = u64::try_from(info.best_header_timestamp).ok().filter(|time_s| *time_s > 0)?;
    Some(time_s.saturating_mul(1_000))
}

/// Returns what a node's clock shows at this moment, or `None` if it does not tell.
pub async fn read_clock(client: &LndClient, clock: &dyn Clock) -> Option<OutsideTime> {
    read(client, clock, None).await?.source_at(clock.monotonic())
}

pub(super) async fn read(client: &LndClient, clock: &dyn Clock, former: Option<Reading>) -> Option<Reading> {
    let at = clock.monotonic();
    let expected = former.and_then(|reading| reading.clock_at(at));
    let expected_ms = expected.map(|time| time.earliest_ms.midpoint(time.latest_ms));
    // The search is for the node's time at `at`, so each question adds the time that has passed since.
    let has_reached = |time_ms: u64| async move {
        let call = client.has_clock_reached(time_ms + millis(clock.monotonic().saturating_sub(at)));
        timeout(CALL_TIMEOUT, call).await.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer")))
    };
    let guesses = [Some(clock.wall_ms()), expected_ms].into_iter().flatten().collect();
    let time = match search(guesses, has_reached).await {
        Ok(time) => time,
        Err(status) => {
            tracing::debug!(endpoint = client.endpoint(), %status, "cannot read the front node's clock");
            return None;
        }
    };
    let info = timeout(BLOCK_TIMEOUT, client.checked_info()).await.ok().and_then(Result::ok);
    Some(match (time, info) {
        (Some(time), Some(info)) if !is_plausible(time, &info) => Reading::Implausible { time, at },
        (Some(time), _) => Reading::Clock { time, at },
        (None, info) => Reading::Block { time_ms: info.as_ref().and_then(block_time_ms).unwrap_or(0) },
    })
}

/// Finds a time with two questions if a guess is right, and with about 30 if not. Returns `None` if all answers were
/// the same, as from a node that ignores the question.
async fn search<Answer: Future<Output = Result<bool, Status>>>(
    guesses: Vec<u64>,
    has_reached: impl Fn(u64) -> Answer,
) -> Result<Option<OutsideTime>, Status> {
    let around =
        |guess_ms: u64| [guess_ms.saturating_sub(PRECISION_MS), guess_ms.saturating_add(PRECISION_MS)];
    let mut questions: Vec<_> = guesses.into_iter().flat_map(around).rev().collect();
    let Range { start: mut earliest_ms, end: mut latest_ms } = SEARCHED_MS;
    while latest_ms - earliest_ms > 2 * PRECISION_MS {
        questions.retain(|time_ms| (earliest_ms + 1..latest_ms).contains(time_ms));
        let time_ms = questions.pop().unwrap_or_else(|| earliest_ms.midpoint(latest_ms));
        *(if has_reached(time_ms).await? { &mut earliest_ms } else { &mut latest_ms }) = time_ms;
    }
    let is_found = earliest_ms != SEARCHED_MS.start && latest_ms != SEARCHED_MS.end;
    Ok(is_found.then_some(OutsideTime { earliest_ms, latest_ms }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::future::ready;

    const NOW_MS: u64 = 1_800_000_000_000;
    const HOUR_MS: u64 = 3_600_000;

    #[tokio::test]
    async fn the_search_finds_a_nodes_time_and_needs_few_queries_if_a_guess_is_correct() {
        let wrong_ms = NOW_MS + 8 * HOUR_MS;
        for (guesses, most) in [(vec![NOW_MS + 900], 2), (vec![wrong_ms, NOW_MS], 3), (vec![wrong_ms], 32)] {
            let asked = Cell::new(0);
            let has_reached = |time_ms| {
                asked.set(asked.get() + 1);
                ready(Ok(time_ms <= NOW_MS))
            };
            let found = search(guesses, has_reached).await.unwrap().unwrap();
            assert!(found.confirms(NOW_MS) && found.distance_ms(NOW_MS) == 0, "{found:?}");
            assert!(asked.get() <= most, "{asked:?}");
        }
        for answer in [true, false] {
            assert_eq!(search(vec![NOW_MS], |_| ready(Ok(answer))).await.unwrap(), None);
        }
    }

    #[test]
    fn a_recent_block_confirms_the_wall_clock_unless_a_node_reports_its_clock() {
        let block = Reading::Block { time_ms: NOW_MS - HOUR_MS };
        assert!(combine(&[block], Duration::ZERO, NOW_MS, 0).confirms(NOW_MS));
        assert_eq!(combine(&[block], Duration::ZERO, NOW_MS + 8 * HOUR_MS, 0), OutsideTime::UNKNOWN);
        let clock = Reading::Clock { time: OutsideTime::exactly(NOW_MS), at: Duration::ZERO };
        let combined = combine(&[block, clock, block], Duration::from_secs(2), NOW_MS + HOUR_MS, 0);
        assert_eq!(combined, OutsideTime::exactly(NOW_MS + 2_000));
    }

    #[test]
    fn one_of_two_clocks_is_ignored_only_if_it_is_behind_the_clusters_time_or_slightly_slow() {
        let clock = |time_ms| Reading::Clock { time: OutsideTime::exactly(time_ms), at: Duration::ZERO };
        let confirms = |other_ms, wall_ms| {
            combine(&[clock(NOW_MS), clock(other_ms)], Duration::ZERO, wall_ms, NOW_MS - 360_000)
                .confirms(wall_ms)
        };
        assert!(confirms(NOW_MS - 3 * HOUR_MS, NOW_MS) && confirms(NOW_MS - 120_000, NOW_MS));
        assert!(!confirms(NOW_MS + 3 * HOUR_MS, NOW_MS + 3 * HOUR_MS));
        assert!(!confirms(NOW_MS + HOUR_MS, NOW_MS + 120_000));
        let (fast_ms, both) = (NOW_MS + HOUR_MS, [clock(NOW_MS), clock(NOW_MS + HOUR_MS)]);
        assert!(!combine(&both, Duration::ZERO, fast_ms, NOW_MS).confirms(fast_ms), "there was no outage");
    }

    #[test]
    fn a_clock_far_from_the_last_block_is_implausible_unless_it_is_ahead_on_regtest() {
        for (network, time_ms, expected) in [
            ("mainnet", NOW_MS + HOUR_MS, true),
            ("mainnet", NOW_MS + 8 * HOUR_MS, false),
            ("regtest", NOW_MS + 800 * HOUR_MS, true),
            ("regtest", NOW_MS - 3 * HOUR_MS, false),
        ] {
            let chains = vec![mux_proto::lnrpc::Chain { network: network.into(), ..Default::default() }];
            let best_header_timestamp = (NOW_MS / 1_000).cast_signed();
            let info = GetInfoResponse { chains, best_header_timestamp, ..Default::default() };
            assert_eq!(is_plausible(OutsideTime::exactly(time_ms), &info), expected, "{network} {time_ms}");
        }
    }
}
