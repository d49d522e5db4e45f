//! The peer score: a weighted mean of five factors, each from 0 to 100. docs/internals-proxy.md explains them.

use crate::Channel;
use mux_machine::types::BlockHeight;
use mux_proto::mux::v1::PeerScore;
use std::time::Duration;

/// The time after which a forward counts half as much.
const HALF_LIFE: Duration = Duration::from_secs(7 * 86_400);

/// The channel age that gets the full factor: about 90 days.
const MATURE_BLOCKS: f64 = 13_000.0;

/// The capacities that get the factors 0 and 100. The scale between them is logarithmic.
const CAPACITY_SAT: (f64, f64) = (100_000.0, 100_000_000.0);

/// The mean hold time that gets the factor 50.
const SLOW_SECS: f64 = 30.0;

/// The forwards to a peer, weighted by their age. Only the outgoing peer can fail or hold a forward.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ForwardRecord {
    /// The Unix time for which the weights are current.
    at: Duration,
    settled: f64,
    failed: f64,
    /// The number of forwards that `hold_secs` covers, including pending ones.
    held: f64,
    hold_secs: f64,
}

impl ForwardRecord {
    /// Adds a forward that was resolved at Unix time `at`, or that is still pending if `is_settled` is `None`.
    pub(crate) fn add(&mut self, at: Duration, is_settled: Option<bool>, hold: Duration) {
        *self = self.aged(at);
        let weight = decay(self.at.saturating_sub(at));
        self.settled += if is_settled == Some(true) { weight } else { 0.0 };
        self.failed += if is_settled == Some(false) { weight } else { 0.0 };
        self.held += weight;
        self.hold_secs += weight * hold.as_secs_f64();
    }

    /// Returns the record with the weights that its forwards have at Unix time `now`.
    pub(crate) fn aged(self, now: Duration) -> Self {
        let factor = decay(now.saturating_sub(self.at));
        Self {
            at: self.at.max(now),
            settled: self.settled * factor,
            failed: self.failed * factor,
            held: self.held * factor,
            hold_secs: self.hold_secs * factor,
        }
    }

    /// Returns whether the record has decayed so far that it no longer affects the score.
    pub(crate) fn is_negligible(&self) -> bool {
        self.held < 0.01 && self.hold_secs < 1.0
    }
}

fn decay(age: Duration) -> f64 {
    0.5_f64.powf(age.div_duration_f64(HALF_LIFE))
}

/// The sums over a peer's open channels.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChannelTotals {
    pub(crate) channels: u32,
    pub(crate) capacity_sat: u64,
    opened_at: Option<BlockHeight>,
    lifetime_s: u64,
    uptime_s: u64,
}

impl ChannelTotals {
    /// Adds one of the peer's channels.
    pub fn add(&mut self, channel: &Channel) {
        self.channels += 1;
        self.capacity_sat = self.capacity_sat.saturating_add(channel.capacity_sat);
        self.opened_at = Some(self.opened_at.map_or(channel.opened_at, |first| first.min(channel.opened_at)));
        self.lifetime_s = self.lifetime_s.saturating_add(channel.lifetime_s);
        self.uptime_s = self.uptime_s.saturating_add(channel.uptime_s);
    }
}

/// Rates a peer. Uptime, forward success and hold time are 50 while nothing is known about them.
#[must_use]
pub fn score(channels: &ChannelTotals, forwards: &ForwardRecord, height: BlockHeight) -> PeerScore {
    let age = channels.opened_at.map_or(0, |opened_at| height.saturating_sub(opened_at));
    let uptime =
        if channels.lifetime_s == 0 { 0.5 } else { channels.uptime_s as f64 / channels.lifetime_s as f64 };
    let (least, most) = CAPACITY_SAT;
    let capacity = (channels.capacity_sat as f64 / least).max(1.0).log(most / least);
    // Both factors start from assumed forwards with a neutral result, to which an idle peer's score returns.
    let success = (forwards.settled + 1.0) / (forwards.settled + forwards.failed + 2.0);
    let mean_hold_secs = (forwards.hold_secs + SLOW_SECS) / (forwards.held + 1.0);
    let hold = SLOW_SECS / (SLOW_SECS + mean_hold_secs);
    let factors = [f64::from(age) / MATURE_BLOCKS, uptime, capacity, success, hold];
    let [channel_age, uptime, capacity, forward_success, hold_time] =
        factors.map(|factor| (factor.clamp(0.0, 1.0) * 100.0).round() as u32);
    let total =
        (15 * channel_age + 20 * uptime + 15 * capacity + 20 * forward_success + 30 * hold_time + 50) / 100;
    PeerScore { total, channel_age, uptime, capacity, forward_success, hold_time }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_peer_with_one_million_satoshis_scores_40() {
        let channels = ChannelTotals { capacity_sat: 1_000_000, ..ChannelTotals::default() };
        let expected = PeerScore {
            total: 40,
            channel_age: 0,
            uptime: 50,
            capacity: 33,
            forward_success: 50,
            hold_time: 50,
        };
        assert_eq!(score(&channels, &ForwardRecord::default(), 800_000), expected);
    }

    #[test]
    fn slow_failures_lower_the_score_until_they_have_decayed() {
        let factors = |record: ForwardRecord, weeks: u32| {
            let score = score(&ChannelTotals::default(), &record.aged(HALF_LIFE * weeks), 0);
            (score.forward_success, score.hold_time)
        };
        let (mut quick, mut slow) = (ForwardRecord::default(), ForwardRecord::default());
        for _ in 0..98 {
            quick.add(Duration::ZERO, Some(true), Duration::from_millis(300));
            slow.add(Duration::ZERO, Some(false), Duration::from_secs(600));
        }
        assert_eq!([factors(quick, 0), factors(slow, 0), factors(slow, 20)], [(99, 98), (1, 5), (50, 50)]);
    }

    #[test]
    fn the_order_of_forwards_does_not_change_a_peers_record() {
        let record = |weeks: [u32; 2]| {
            let mut record = ForwardRecord::default();
            weeks
                .iter()
                .for_each(|week| record.add(HALF_LIFE * *week, Some(*week == 1), Duration::from_secs(8)));
            record
        };
        assert_eq!(record([1, 3]), record([3, 1]));
    }
}
