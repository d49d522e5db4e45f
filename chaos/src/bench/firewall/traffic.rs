//! Calls a firewall as the proxy does, with seeded random forwards, and times each call.
//!
//! Periods are counted in forwards. At one forward per millisecond, they equal the proxy's periods.

use super::node::{self, PEERS};
use muxd_firewall::rules::Rules;
use muxd_firewall::{Decision, Firewall, ForwardRequest, IncomingHtlc, Outcome, Resolved};
use muxd_lightning::htlc::HtlcId;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

const QUEUE_CHECK_PERIOD: u64 = 50;
const RECONCILIATION_PERIOD: u64 = 15_000;
const HOLD_PERIOD_MAX: u64 = 10_000;

/// The number of peers that exceed their limits, and their share of all forwards.
const FLOODING_PEERS: u64 = 40;
const FLOODING_SHARE: f64 = 0.3;

/// The share of the forwards to which a pair limit applies.
const PAIR_SHARE: f64 = 0.25;

/// The outgoing channels that the forwards name.
#[derive(Clone, Copy, Debug)]
pub(super) enum NextHops {
    Peers,
    /// A new random scid for each forward.
    Invented,
}

/// The decisions and call times of a run.
#[derive(Debug, Default)]
pub(super) struct TrafficSamples {
    pub(super) forwarded: usize,
    pub(super) queued: usize,
    pub(super) refused: usize,
    pub(super) decision_ns: Vec<u64>,
    pub(super) resolution_ns: Vec<u64>,
    pub(super) queue_check_ns: Vec<u64>,
    pub(super) reconciliation_ns: Vec<u64>,
}

struct PendingHtlc {
    request: ForwardRequest,
    is_queued: bool,
}

/// A firewall, and the HTLCs that its LND would have.
pub(super) struct Traffic {
    firewall: Firewall,
    next_hops: NextHops,
    interval: Duration,
    rng: StdRng,
    now: Duration,
    sent: u64,
    pending: BTreeMap<HtlcId, PendingHtlc>,
    /// The resumed HTLCs, by the value of `sent` at which they are resolved.
    due: BTreeSet<(u64, HtlcId)>,
}

fn timed<T>(samples_ns: &mut Vec<u64>, call: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    let result = call();
    samples_ns.push(u64::try_from(began.elapsed().as_nanos()).unwrap_or(u64::MAX));
    result
}

impl Traffic {
    /// `interval` is the simulated time between two forwards.
    pub(super) fn new(rules: Rules, next_hops: NextHops, interval: Duration) -> Self {
        let (mut firewall, now) = (Firewall::default(), Duration::from_secs(1_700_000_000));
        firewall.set_rules(now, rules);
        let (rng, pending, due) = (StdRng::seed_from_u64(1), BTreeMap::new(), BTreeSet::new());
        Self { firewall, next_hops, interval, rng, now, sent: 0, pending, due }
    }

    /// Returns the number of resumed and queued HTLCs.
    pub(super) fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Sends forwards in small batches, so that their samples use no noticeable memory.
    pub(super) async fn run_untimed(&mut self, forwards: u64) {
        for sent in (0..forwards).step_by(1_000) {
            self.run((forwards - sent).min(1_000)).await;
        }
    }

    pub(super) async fn run(&mut self, forwards: u64) -> TrafficSamples {
        let mut samples = TrafficSamples::default();
        for _ in 0..forwards {
            self.now += self.interval;
            if self.sent.is_multiple_of(RECONCILIATION_PERIOD) {
                // Lets the benchmark handle a signal.
                tokio::task::yield_now().await;
                self.reconcile(&mut samples);
            }
            if self.sent.is_multiple_of(QUEUE_CHECK_PERIOD) {
                timed(&mut samples.queue_check_ns, || self.firewall.tick(self.now));
                self.firewall.take_history();
            }
            self.resolve_due(&mut samples);
            self.send(&mut samples);
            for release in self.firewall.take_releases() {
                match self.pending.remove(&release.id) {
                    Some(htlc) if release.is_allowed => self.resume(htlc.request),
                    _ => {}
                }
            }
        }
        samples
    }

    fn send(&mut self, samples: &mut TrafficSamples) {
        self.sent += 1;
        let senders = if self.rng.random_bool(FLOODING_SHARE) { FLOODING_PEERS } else { PEERS };
        let from = self.rng.random_range(1..=senders);
        let outgoing_scid = match self.next_hops {
            NextHops::Invented => self.rng.random_range(PEERS + 1..u64::MAX),
            NextHops::Peers if self.rng.random_bool(PAIR_SHARE) => node::partner(from),
            NextHops::Peers => self.rng.random_range(1..=PEERS),
        };
        let outgoing_msat = self.rng.random_range(1_000..50_000_000);
        let request = ForwardRequest {
            id: HtlcId { chan_id: from, htlc_id: self.sent },
            incoming_msat: outgoing_msat + 1_000,
            outgoing_msat,
            outgoing_scid,
            outgoing_node: None,
        };
        match timed(&mut samples.decision_ns, || self.firewall.decide(self.now, request)) {
            Decision::Forward => {
                samples.forwarded += 1;
                self.resume(request);
            }
            Decision::Queue => {
                samples.queued += 1;
                self.pending.insert(request.id, PendingHtlc { request, is_queued: true });
            }
            Decision::Refuse => samples.refused += 1,
        }
    }

    fn resume(&mut self, request: ForwardRequest) {
        self.pending.insert(request.id, PendingHtlc { request, is_queued: false });
        self.due.insert((self.sent + self.rng.random_range(1..=HOLD_PERIOD_MAX), request.id));
    }

    fn resolve_due(&mut self, samples: &mut TrafficSamples) {
        while let Some((_, id)) = self.due.first().copied().filter(|(due, _)| *due <= self.sent) {
            self.due.pop_first();
            let Some(PendingHtlc { request, .. }) = self.pending.remove(&id) else { continue };
            let outcome = match self.next_hops {
                NextHops::Invented => Outcome::FailedLocally,
                NextHops::Peers if self.rng.random() => Outcome::Settled,
                NextHops::Peers => Outcome::Failed,
            };
            let event = Resolved { id, outgoing: HtlcId { chan_id: request.outgoing_scid, ..id }, outcome };
            timed(&mut samples.resolution_ns, || self.firewall.resolve(self.now, event));
        }
    }

    fn reconcile(&mut self, samples: &mut TrafficSamples) {
        let mut channels: Vec<_> = (1..=PEERS).map(node::channel).collect();
        for (id, PendingHtlc { request, is_queued }) in &self.pending {
            channels[id.chan_id as usize - 1].incoming.push(IncomingHtlc {
                htlc_id: id.htlc_id,
                amount_msat: request.incoming_msat,
                forwarded_to: if *is_queued { 0 } else { request.outgoing_scid },
            });
        }
        timed(&mut samples.reconciliation_ns, || self.firewall.listed(self.now, self.now, channels));
    }
}
