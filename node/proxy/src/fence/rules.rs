//! The fence's decisions, without I/O. All times are durations since the proxy's start.

use mux_machine::machine::restore::FenceToken;
use mux_machine::mutant::{Mutant, planted};
use mux_proto::mux::proxy::v1::fence_status::Verdict;
use muxd_front_node::Generation;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a newer generation must ask while the current cluster shows no quorum. The time counts only while the newer
/// one asks, so a restart of the proxy or the node gives it no head start.
const WAIT: Duration = Duration::from_secs(5);

/// The same after both clusters were seen running, so that a restore by mistake cannot use a short outage.
const WAIT_WHEN_CONTESTED: Duration = Duration::from_secs(60);

/// How long the current cluster must keep showing a quorum to count as running. A survivor may report its last entries late.
const CONTEST_MIN: Duration = Duration::from_secs(2);

/// The least advance of log time that shows a quorum.
const PROGRESS_MIN_MS: u64 = 500;

/// The longest pause between two questions of a newer generation.
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// The number of callers that are remembered.
const CALLERS_MAX: usize = 16;

/// A caller's generation, if it named one.
pub(crate) type Caller = Option<Generation>;

#[derive(Debug, Default)]
pub(super) struct FenceRules {
    /// The newest generation of each seed that was restored.
    pub(super) newest: BTreeMap<[u8; 8], FenceToken>,
    /// The generations that were the newest at a reset. The operator has chosen another cluster, so they yield to its quorum.
    pub(super) dismissed: BTreeSet<Generation>,
    log_times_ms: BTreeMap<Generation, u64>,
    challenges: BTreeMap<Generation, Challenge>,
}

/// A newer generation's wait for the takeover.
#[derive(Clone, Copy, Debug)]
struct Challenge {
    since: Duration,
    asked_at: Duration,
    /// The first and the last time since then at which the current cluster showed a quorum.
    quorum: Option<(Duration, Duration)>,
}

impl FenceRules {
    pub(super) fn newest_of(&self, generation: &Generation) -> FenceToken {
        self.newest.get(&generation.seed).copied().unwrap_or_default()
    }

    /// Adds the generations in the fence's file that are newer than the known ones. Returns whether the file is intact.
    pub(super) fn merge(&mut self, file: &[u8]) -> bool {
        let stored: Vec<_> = String::from_utf8_lossy(file).lines().map(Generation::parse).collect();
        for one in stored.iter().flatten() {
            if one.token.counter > self.newest_of(one).counter {
                self.newest.insert(one.seed, one.token);
            }
        }
        stored.iter().all(Option::is_some)
    }

    /// Returns `Current`, `Superseded`, `Conflicting`, or `Waiting` for a newer generation.
    pub(super) fn standing(&self, caller: Caller) -> Verdict {
        let Some(generation) = caller else {
            return if self.newest.is_empty() { Verdict::Current } else { Verdict::Superseded };
        };
        let (own, newest) = (generation.token, self.newest_of(&generation));
        match own.counter.cmp(&newest.counter) {
            _ if own == newest => Verdict::Current,
            std::cmp::Ordering::Less if planted(Mutant::FenceAdmitsOlder) => Verdict::Current,
            std::cmp::Ordering::Less => Verdict::Superseded,
            std::cmp::Ordering::Equal => Verdict::Conflicting,
            std::cmp::Ordering::Greater => Verdict::Waiting,
        }
    }

    /// Notes a replica's log time, which is 0 if it gave none.
    pub(super) fn note_log_time(&mut self, now: Duration, generation: Generation, log_time_ms: u64) {
        if self.standing(Some(generation)) != Verdict::Current
            || log_time_ms == 0
            || planted(Mutant::FenceIgnoresQuorum)
        {
            return;
        }
        if self.log_times_ms.len() > CALLERS_MAX {
            self.log_times_ms.clear();
        }
        let known_ms = self.log_times_ms.entry(generation).or_insert(log_time_ms);
        if log_time_ms >= known_ms.saturating_add(PROGRESS_MIN_MS) {
            *known_ms = log_time_ms;
            for challenge in self.challenges.values_mut() {
                challenge.quorum = Some((challenge.quorum.map_or(now, |(first, _)| first), now));
            }
        }
    }

    /// Gives the current cluster a whole wait in which to collect a settle that it has decided.
    pub(super) fn note_settle(&mut self, now: Duration, generation: Generation) {
        if self.standing(Some(generation)) == Verdict::Current {
            self.challenges.values_mut().for_each(|challenge| challenge.since = now);
        }
    }

    /// Forgets everything, except which generations were dismissed.
    pub(super) fn reset(&mut self) {
        let newest = self.newest.iter().map(|(seed, token)| Generation { seed: *seed, token: *token });
        *self = Self { dismissed: newest.chain(self.dismissed.iter().copied()).collect(), ..Self::default() };
    }

    /// Returns whether a generation whose restore has fenced a proxy may take over at once. Only a rehearsal must yield.
    pub(super) fn prevails(&self, generation: Generation) -> bool {
        self.standing(Some(generation)) == Verdict::Waiting
            && !self.dismissed.contains(&generation)
            && !planted(Mutant::FenceYieldsToOlder)
    }

    /// Returns the verdict on a generation, and starts or continues its wait if it is newer.
    pub(super) fn ask(&mut self, now: Duration, generation: Generation) -> Verdict {
        let standing = self.standing(Some(generation));
        self.challenges.retain(|_, challenge| now.saturating_sub(challenge.asked_at) <= WAIT_WHEN_CONTESTED);
        if standing != Verdict::Waiting
            || (self.challenges.len() >= CALLERS_MAX && !self.challenges.contains_key(&generation))
        {
            return standing;
        }
        let challenge = self.challenges.entry(generation).or_insert(Challenge {
            since: now,
            asked_at: now,
            quorum: None,
        });
        if now.saturating_sub(std::mem::replace(&mut challenge.asked_at, now)) > PAUSE_MAX {
            challenge.since = now;
        }
        let is_contested =
            challenge.quorum.is_some_and(|(first, last)| last.saturating_sub(first) >= CONTEST_MIN);
        let (wait, verdict) =
            if is_contested { (WAIT_WHEN_CONTESTED, Verdict::Contested) } else { (WAIT, Verdict::Waiting) };
        let quiet_since = challenge.quorum.map_or(challenge.since, |(_, last)| last.max(challenge.since));
        if now.saturating_sub(quiet_since) >= wait { Verdict::Ready } else { verdict }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Verdict::{Conflicting, Contested, Current, Ready, Superseded, Waiting};

    const fn generation(seed: u8, counter: u64, id: u64) -> Generation {
        Generation { seed: [seed; 8], token: FenceToken { counter, id } }
    }

    const FIRST: Generation = generation(1, 0, 0);
    const RESTORED: Generation = generation(1, 1, 7);

    /// Asks once per second, and returns the first second of each verdict. `log_time_s` is what the other cluster shows.
    fn verdicts(current: Generation, log_time_s: impl Fn(u64) -> Option<u64>) -> Vec<(u64, Verdict)> {
        let (mut rules, mut seen) = (FenceRules::default(), Vec::new());
        for second in 0..200 {
            let now = Duration::from_secs(second);
            log_time_s(second)
                .into_iter()
                .for_each(|time_s| rules.note_log_time(now, current, 1_000 * time_s + 1));
            seen.push((second, rules.ask(now, RESTORED)));
        }
        seen.dedup_by_key(|(_, verdict)| *verdict);
        seen
    }

    #[test]
    fn only_the_newest_generation_of_each_seed_is_served() {
        let mut rules = FenceRules::default();
        assert_eq!(
            [None, Some(FIRST), Some(RESTORED)].map(|caller| rules.standing(caller)),
            [Current, Current, Waiting]
        );
        rules.newest.insert(RESTORED.seed, RESTORED.token);
        let callers = [RESTORED, FIRST, generation(1, 1, 8), generation(1, 2, 1), generation(2, 0, 0)];
        assert_eq!(
            callers.map(|caller| rules.standing(Some(caller))),
            [Current, Superseded, Conflicting, Waiting, Current]
        );
        assert_eq!(rules.standing(None), Superseded);
    }

    #[test]
    fn a_newer_generation_prevails_unless_a_reset_has_dismissed_it() {
        let mut rules = FenceRules::default();
        assert_eq!([FIRST, RESTORED].map(|generation| rules.prevails(generation)), [false, true]);
        rules.newest.insert(RESTORED.seed, RESTORED.token);
        for _ in 0..2 {
            rules.reset();
            assert_eq!(
                [RESTORED, generation(1, 1, 8)].map(|generation| rules.prevails(generation)),
                [false, true]
            );
        }
    }

    #[test]
    fn a_quorum_blocks_the_takeover_and_a_minority_does_not() {
        assert_eq!(verdicts(FIRST, |_| None), [(0, Waiting), (5, Ready)]);
        assert_eq!(verdicts(FIRST, |second| Some(second.min(1))), [(0, Waiting), (6, Ready)]);
        assert_eq!(verdicts(FIRST, Some), [(0, Waiting), (3, Contested)]);
        assert_eq!(verdicts(generation(2, 0, 0), Some), [(0, Waiting), (3, Contested)]);
        assert_eq!(
            verdicts(FIRST, |second| Some(second.min(30))),
            [(0, Waiting), (3, Contested), (90, Ready)]
        );
    }

    #[test]
    fn only_a_settle_by_the_current_cluster_restarts_the_takeover_wait() {
        for (settler, ready_at) in [(FIRST, 9), (generation(1, 1, 8), 5)] {
            let mut rules = FenceRules::default();
            let is_ready = |second: &u64| {
                let now = Duration::from_secs(*second);
                if *second == 4 {
                    rules.note_settle(now, settler);
                }
                rules.ask(now, RESTORED) == Ready
            };
            assert_eq!((0..20).find(is_ready), Some(ready_at));
        }
    }

    #[test]
    fn the_takeover_wait_restarts_after_a_pause_between_requests() {
        let mut rules = FenceRules::default();
        assert_eq!(
            [0, 2, 4, 30, 32, 34, 35].map(|at| rules.ask(Duration::from_secs(at), RESTORED)).last(),
            Some(&Ready)
        );
        assert_eq!(rules.ask(Duration::from_secs(40), RESTORED), Waiting);
    }
}
