//! Which replica is asked next when one could not do what it was asked. Without a clock and without a network.
//!
//! Each gets its turn. A call of which nobody knows whether it happened is made again, round after round, until somebody says so
//! or the time is over; but only if a second one does no harm.

use super::failure::Failure;
use std::time::Duration;
use tonic::Status;

/// What a replica gets at least, if there is as much left: less would not do for a write in a cluster that is well.
const SHARE_MIN: Duration = Duration::from_secs(1);

/// With less than this left nobody is asked any more.
const LEFT_MIN: Duration = Duration::from_millis(50);

/// Before the next round: the cluster may be choosing a leader.
const ROUND_PAUSE: Duration = Duration::from_millis(250);

/// What making a call twice means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    /// It changes nothing.
    Reads,
    /// It changes something, and the second time nothing more.
    Idempotent,
    /// It must not be made again unless the first one certainly did nothing.
    Once,
}

impl Effect {
    pub(super) fn failure(self, status: Status) -> Failure {
        match self {
            Self::Reads => Failure::of_read(status),
            Self::Idempotent | Self::Once => Failure::of_write(status),
        }
    }
}

/// What to do after a failure.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Ask the next replica, after this pause.
    Ask(Duration),
    /// There is nothing more to be tried.
    End(Failure),
}

/// One call's way from replica to replica.
#[derive(Debug)]
pub(super) struct Turns {
    effect: Effect,
    replicas: usize,
    /// What those said that were asked in this round.
    said: Vec<String>,
    /// It may have happened, by the last one that could not tell.
    unknown: Option<String>,
}

impl Turns {
    pub(super) fn new(effect: Effect, replicas: usize) -> Self {
        Self { effect, replicas, said: Vec::new(), unknown: None }
    }

    /// How long the next one may take, of what is left. A call that must not be made again is not cut short for others.
    pub(super) fn share(&self, left: Duration) -> Duration {
        let waiting = u32::try_from(self.replicas.saturating_sub(self.said.len())).unwrap_or(u32::MAX);
        match self.effect {
            Effect::Once => left,
            Effect::Reads | Effect::Idempotent => (left / waiting.max(1)).max(SHARE_MIN).min(left),
        }
    }

    pub(super) fn after(&mut self, failure: Failure, left: Duration) -> Next {
        let why = match failure {
            Failure::Refused(_) | Failure::Usage(_) => return Next::End(failure),
            Failure::Unknown(_) if self.effect == Effect::Once => return Next::End(failure),
            Failure::Unknown(why) => {
                self.unknown = Some(why.clone());
                why
            }
            Failure::Unavailable(why) => why,
        };
        self.said.push(why);
        let is_round_over = self.said.len() >= self.replicas;
        if left < LEFT_MIN || is_round_over && (self.unknown.is_none() || left < SHARE_MIN) {
            return Next::End(self.failure());
        }
        if is_round_over {
            self.said.clear();
        }
        Next::Ask(if is_round_over { ROUND_PAUSE } else { Duration::ZERO })
    }

    fn failure(&mut self) -> Failure {
        match self.unknown.take() {
            Some(why) => Failure::Unknown(why),
            None => Failure::Unavailable(self.said.join("; ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEN: Duration = Duration::from_secs(10);

    fn unavailable() -> Failure {
        Failure::Unavailable("no quorum".into())
    }

    fn unknown() -> Failure {
        Failure::Unknown("no answer".into())
    }

    #[test]
    fn each_is_asked_once_if_nothing_happened() {
        for effect in [Effect::Reads, Effect::Idempotent, Effect::Once] {
            let mut turns = Turns::new(effect, 3);
            assert_eq!(turns.after(unavailable(), TEN), Next::Ask(Duration::ZERO));
            assert_eq!(turns.after(unavailable(), TEN), Next::Ask(Duration::ZERO));
            let all = "no quorum; no quorum; no quorum".to_owned();
            assert_eq!(turns.after(unavailable(), TEN), Next::End(Failure::Unavailable(all)));
        }
    }

    #[test]
    fn an_unknown_outcome_is_found_out_only_where_a_second_call_does_no_harm() {
        assert_eq!(Turns::new(Effect::Once, 3).after(unknown(), TEN), Next::End(unknown()));
        let mut turns = Turns::new(Effect::Idempotent, 2);
        for _ in 0..3 {
            assert_eq!(turns.after(unknown(), TEN), Next::Ask(Duration::ZERO));
            // It did nothing. The first one may have.
            assert_eq!(turns.after(unavailable(), TEN), Next::Ask(ROUND_PAUSE));
        }
        assert_eq!(turns.after(unavailable(), Duration::ZERO), Next::End(unknown()));
        let refused = Failure::Refused("there is none".into());
        assert_eq!(turns.after(refused.clone(), TEN), Next::End(refused));
    }

    #[test]
    fn one_that_hangs_leaves_time_for_the_others() {
        let mut turns = Turns::new(Effect::Reads, 4);
        assert_eq!(turns.share(TEN), TEN / 4);
        turns.after(unavailable(), TEN);
        assert_eq!(turns.share(TEN * 3 / 4), TEN / 4);
        assert_eq!(turns.share(SHARE_MIN * 2), SHARE_MIN);
        assert_eq!(turns.share(SHARE_MIN / 2), SHARE_MIN / 2);
        assert_eq!(Turns::new(Effect::Once, 4).share(TEN), TEN);
    }
}
