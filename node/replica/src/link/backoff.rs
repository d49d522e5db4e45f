use super::LinkTiming;
use muxd_front_node::LndError;
use rand::Rng as _;
use std::time::Duration;

/// Pauses between tries: doubled after each failure up to a bound, and spread, so that replicas that lost a node
/// together do not come back to it together.
///
/// The bound is low, for a node that is back fails every HTLC until somebody holds its stream. Only where an operator has to
/// act, and LND writes a line for each try, it is high.
#[derive(Debug)]
pub(super) struct Backoff {
    next: Duration,
    /// How long all pauses since the last success were together.
    paused: Duration,
    timing: LinkTiming,
}

impl Backoff {
    pub(super) fn new(timing: &LinkTiming) -> Self {
        Self { next: timing.backoff_min, paused: Duration::ZERO, timing: *timing }
    }

    /// It worked: the next failure is the first again.
    pub(super) fn reset(&mut self) {
        self.next = self.timing.backoff_min;
        self.paused = Duration::ZERO;
    }

    /// How long to wait after one more failure; spread it with [`jitter`].
    pub(super) fn failed(&mut self, error: &LndError) -> Duration {
        let timing = &self.timing;
        let longest = match error {
            LndError::Refused(_) => timing.backoff_max,
            _ if self.paused < timing.backoff_soon_for => timing.backoff_soon,
            _ => timing.backoff_later,
        };
        let pause = self.next.min(longest);
        self.next = pause.saturating_mul(2).min(timing.backoff_max);
        self.paused = self.paused.saturating_add(pause);
        pause
    }
}

/// Somewhere between this long and twice as long.
pub(super) fn jitter(duration: Duration) -> Duration {
    spread(duration, rand::rng().random_range(0.0..1.0))
}

/// `chance`: 0 to 1.
fn spread(duration: Duration, chance: f64) -> Duration {
    duration.saturating_add(duration.mul_f64(chance))
}

#[cfg(test)]
mod tests {
    use super::*;
    use muxd_front_node::Refusal;

    /// The pauses of a node that is gone for this long, each with the time when it begins.
    fn pauses(gone_for: Duration, chance: f64, error: &LndError) -> Vec<(Duration, Duration)> {
        let mut backoff = Backoff::new(&LinkTiming::default());
        let (mut gone, mut pauses) = (Duration::ZERO, Vec::new());
        while gone < gone_for {
            let pause = spread(backoff.failed(error), chance);
            pauses.push((gone, pause));
            gone += pause;
        }
        pauses
    }

    fn starting() -> LndError {
        LndError::NotActive { endpoint: "a:1".into(), state: "WAITING_TO_START" }
    }

    #[test]
    fn a_node_that_comes_back_waits_a_quarter_of_a_second_and_after_hours_no_more_than_one() {
        for chance in [0.0, 0.5, 1.0] {
            let pauses = pauses(Duration::from_secs(4 * 3_600), chance, &starting());
            for (gone, pause) in &pauses {
                let longest = if *gone < Duration::from_secs(300) { 250 } else { 1_000 };
                assert!(*pause <= Duration::from_millis(longest), "{pause:?} after {gone:?}");
            }
            assert!(pauses.len() < 32_000, "{} tries in four hours", pauses.len());
        }
    }

    #[test]
    fn who_is_refused_asks_every_few_seconds() {
        let refused = LndError::from(Refusal::InterceptorNotRequired);
        let pauses = pauses(Duration::from_secs(3_600), 0.5, &refused);
        assert!((360..=740).contains(&pauses.len()), "{}", pauses.len());
        let timing = LinkTiming::default();
        let mut backoff = Backoff::new(&timing);
        for _ in 0..20 {
            backoff.failed(&refused);
        }
        assert_eq!(backoff.failed(&refused), timing.backoff_max);
        assert_eq!(backoff.failed(&starting()), timing.backoff_soon, "the operator has restarted it");
        backoff.reset();
        assert_eq!(backoff.failed(&refused), timing.backoff_min, "a short outage is over soon");
    }

    #[test]
    fn chance_spreads_over_as_long_again() {
        let second = Duration::from_secs(1);
        assert!((0..1_000).map(|_| jitter(second)).all(|pause| (second..2 * second).contains(&pause)));
    }
}
