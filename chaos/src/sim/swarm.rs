//! Swarm testing: each seed selects its own configuration and its own subset of the faults.
//!
//! Many runs with a few faults each explore more than one run with every fault: when everything fails, nothing gets far
//! enough to fail in an interesting way.
//!
//! * `kind`: the kinds of faults.
//! * `target`: which of them can hit all replicas, proxies or front nodes at once.

mod kind;
mod target;

use super::disk::DiskLatency;
use super::net::NetConditions;
use super::random;
pub use kind::FaultKind;
use mux_raft::machine::CHANNEL_SLOTS_MAX;
use mux_raft::machine::command::COMMAND_FORMAT;
use mux_raft::replica::Timing;
use rand::RngExt as _;
use rand::rngs::StdRng;
use std::time::Duration;
pub use target::{Fault, FaultTarget};

/// The configuration of one run, derived from its seed.
#[derive(Clone, Debug, PartialEq)]
pub struct RunConfig {
    /// The run's seed.
    pub seed: u64,
    /// The number of replicas, from 3 to 5.
    pub replicas: usize,
    /// The default network conditions.
    pub network: NetConditions,
    /// The default disk latency.
    pub disk: DiskLatency,
    /// The factor by which heartbeats and elections are slower than the production defaults.
    pub pace: u32,
    /// Whether a power cut may leave a batch of Raft log writes only partly on disk.
    pub torn_writes: bool,
    /// The number of Raft log entries between snapshots.
    pub snapshot_every: u64,
    /// The number of Raft log entries kept although a snapshot covers them.
    pub keep_logs: u64,
    /// The enabled faults, each with its mean interval in milliseconds.
    pub faults: Vec<(FaultKind, u64)>,
    /// The faults that hit all processes of a group at once, each with its mean interval in milliseconds.
    pub all_at_once: Vec<(Fault, u64)>,
    /// The background load of proposals.
    pub load: LoadConfig,
    /// The configuration of the LND nodes.
    pub lnds: SimLndConfig,
    /// The configuration of the payers.
    pub payments: PaymentsConfig,
}

/// The configuration of the background load.
#[derive(Clone, Debug, PartialEq)]
pub struct LoadConfig {
    /// The number of proposers at each replica.
    pub clients: usize,
    /// The mean interval between one proposer's proposals, in milliseconds.
    pub pause_ms: u64,
    /// The number of invoices that are added at the start, are never paid, and all expire at the same time.
    pub bulk_invoices: usize,
}

/// The number of unpaid invoices that one in ten runs adds at the start. It is far more than a single `Tick` command
/// can expire.
const BULK_INVOICES: usize = 1_000;

/// The configuration of the LND nodes.
#[derive(Clone, Debug, PartialEq)]
pub struct SimLndConfig {
    /// The number of nodes, 2 or 3.
    pub nodes: usize,
    /// The initial number of channels per node, excluding the channel for forwards.
    pub channels: u32,
    /// The number of incoming HTLCs that each initial channel can hold.
    pub slots: u32,
    /// Whether each node has a standby with its own address, which takes over on a restart.
    pub standbys: bool,
    /// Whether each node has a `muxd proxy` sidecar that the replicas connect to.
    pub proxies: bool,
    /// Whether the last node is Core Lightning. Only runs with proxies that send no payments have one.
    pub cln: bool,
    /// The mean block interval, in milliseconds.
    pub block_ms: u64,
    /// The commitment batching interval, in milliseconds. HTLCs that arrive on a channel within one interval are locked
    /// in together. After a restart, LND can mistake one such HTLC for another.
    pub commitment_ms: u32,
}

impl SimLndConfig {
    /// Returns whether consecutive HTLCs usually share a commitment.
    #[must_use]
    pub fn locks_together(&self) -> bool {
        self.commitment_ms > COMMITMENTS_MS[0]
    }
}

/// The commitment batching intervals, in milliseconds. Real LND peers wait 50 ms, but simulated payments rarely arrive
/// that close together, so longer intervals are used too.
const COMMITMENTS_MS: [u32; 3] = [50, 5_000, 60_000];

/// The choices for the interval between proposals, in milliseconds. Heavy load is rare because it is the most expensive
/// part of a run: up to five replicas apply every proposal.
const LOADS_MS: [u64; 8] = [20, 100, 200, 400, 400, 1_000, 1_000, 2_000];

/// The choices for the minimum message delay in milliseconds, which is also the driver's tick ([`RunConfig::tick`]). Short
/// ticks reach more interleavings, and long ticks run faster. Each value must divide the intervals of periodic checks.
const LEAST_DELAYS_MS: [u64; 4] = [5, 10, 20, 20];

/// Proxies are used only in runs whose minimum message delay is at most this many milliseconds.
const PROXIED_DELAY_MS: u64 = 10;

/// The default number of HTLC slots in Eclair and CLN. Most runs with jamming peers use it.
const FEW_SLOTS: u32 = 30;

/// The longest disk sync, in milliseconds, that does not delay Raft heartbeats.
pub const QUICK_SYNC_MS: u64 = 25;

/// The choices for [`RunConfig::pace`]. Geographically distributed clusters are configured with slower timers.
const PACES: [u32; 4] = [1, 1, 2, 3];

/// The configuration of the payers.
#[derive(Clone, Debug, PartialEq)]
pub struct PaymentsConfig {
    /// The weights of the payment kinds.
    pub mix: PaymentMix,
    /// The mean interval between payments, in milliseconds.
    pub pause_ms: u64,
    /// Whether the cluster settles automatically. Otherwise applications settle.
    pub auto_settle: bool,
    /// Whether many blocks may be mined at once. A payer then cannot predict how a lagging cluster evaluates an HTLC's
    /// expiry.
    pub blocks_jump: bool,
    /// Whether every part of a payment is above the dust limit. A dust HTLC ends the fault in which peers stop signing.
    pub avoids_dust: bool,
}

/// The relative weights of the payment kinds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PaymentMix {
    /// Single-part payments.
    pub single: u32,
    /// Multi-part payments through several nodes.
    pub multi_part: u32,
    /// Payments that are accepted and then settled or cancelled by the application.
    pub two_phase: u32,
    /// Payments of stateless invoices, for which nothing is stored before the first HTLC. Blinded payments have the
    /// same weight.
    pub stateless: u32,
    /// Payments of more than the invoice amount.
    pub overpaid: u32,
    /// Duplicate payments of one invoice.
    pub duplicate: u32,
    /// Probes and other payments that deviate from the invoice.
    pub probe: u32,
    /// Incomplete payments. Their parts are failed back, and the invoice stays payable.
    pub abandoned: u32,
    /// Payments of expired invoices.
    pub expired: u32,
    /// Payments whose invoice is cancelled while parts are in flight.
    pub cancelled: u32,
    /// Forwarded payments that are not for the virtual node.
    pub forward: u32,
    /// Payments of hold invoices.
    pub held: u32,
    /// Payments of invoices with an application-chosen preimage.
    pub given: u32,
}

impl RunConfig {
    /// Returns whether this fault is enabled in the run.
    #[must_use]
    pub fn has(&self, fault: FaultKind) -> bool {
        self.faults.iter().any(|(kind, _)| *kind == fault)
            || self.all_at_once.iter().any(|(other, _)| other.kind == fault)
    }

    /// Returns whether applications send payments through the cluster.
    #[must_use]
    pub fn sends(&self) -> bool {
        self.has(FaultKind::DisturbPaying)
    }

    /// Returns whether applications also pay the cluster's own invoices without a route, which needs a proxy's journal.
    #[must_use]
    pub fn pays_internally(&self) -> bool {
        self.sends() && self.lnds.proxies
    }

    /// Returns whether a client also makes payouts with idempotency keys, which need the newest feature level.
    #[must_use]
    pub fn pays_by_key(&self) -> bool {
        self.sends() && !self.has(FaultKind::Upgrade) && random::stream(self.seed, "keyed").random_ratio(1, 3)
    }

    /// Returns the replicas' timer settings.
    #[must_use]
    pub fn timing(&self) -> Timing {
        let usual = Timing::default();
        Timing {
            heartbeat: usual.heartbeat * self.pace,
            election_min: usual.election_min * self.pace,
            election_max: usual.election_max * self.pace,
            ..usual
        }
    }

    /// Returns the length of the driver's tick.
    #[must_use]
    pub fn tick(&self) -> Duration {
        Duration::from_millis(*self.network.delay_ms.start())
    }

    /// Returns the highest feature level that replicas support at the start.
    #[must_use]
    pub fn first_level(&self) -> u16 {
        if self.has(FaultKind::Upgrade) { COMMAND_FORMAT - 1 } else { COMMAND_FORMAT }
    }

    /// Derives the configuration from a seed.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        Self::draw_with(seed, |proxies| target::draw(&mut random::stream(seed, "all at once"), proxies))
    }

    /// Derives the configuration from a seed. `all_at_once` gets whether the run has proxies.
    pub(super) fn draw_with(seed: u64, all_at_once: impl FnOnce(bool) -> Vec<(Fault, u64)>) -> Self {
        let rng = &mut random::stream(seed, "swarm");
        let mut faults = faults(rng, &mut random::stream(seed, "more faults"));
        let (replicas, torn_writes) = (*pick(rng, &[3, 3, 3, 4, 5]), rng.random_bool(0.5));
        let (snapshot_every, keep_logs) =
            (*pick(rng, &[50, 200, 1_000, 5_000]), *pick(rng, &[10, 100, 1_000]));
        let network =
            with_message_faults(perhaps_distant(network(rng), seed), &mut random::stream(seed, "mishaps"));
        // A proxy needs a fast connection to its node, but no simulated message is faster than one tick.
        let is_quick = *network.delay_ms.start() <= PROXIED_DELAY_MS;
        let proxies = is_quick && random::stream(seed, "proxies").random_bool(0.6);
        let all_at_once = all_at_once(proxies);
        // Adapt the other settings to the enabled faults, so that each fault can take effect.
        let has = |fault| {
            faults.iter().any(|(kind, _)| *kind == fault)
                || all_at_once.iter().any(|(other, _)| other.kind == fault)
        };
        let blocks_jump =
            [FaultKind::LastBlocks, FaultKind::LndStrands, FaultKind::LndFails, FaultKind::BlocksLeap]
                .into_iter()
                .any(has);
        let (network, disk) = if has(FaultKind::LosesLeader) {
            without_jitter(network, disk(rng))
        } else {
            (network, disk(rng))
        };
        let (installs, lags) = (has(FaultKind::CrashInInstall), has(FaultKind::LaggingOwner));
        let replays_ghosts = has(FaultKind::LndRestart) || has(FaultKind::ListsWait);
        let has_hostile_peer = has(FaultKind::HostilePeer);
        let avoids_dust = has(FaultKind::LndStrands);
        let adds_bulk = random::stream(seed, "hoard").random_bool(0.1);
        let cln = proxies && !has(FaultKind::DisturbPaying) && random::stream(seed, "cln").random_bool(0.5);
        let is_jammed = has(FaultKind::Flood) || has(FaultKind::SlowHolder);
        let has_few_slots = is_jammed && random::stream(seed, "slots").random_bool(0.7);
        if proxies {
            pair_firewall_faults(&mut faults);
        }
        Self {
            seed,
            replicas,
            network,
            disk,
            pace: *pick(&mut random::stream(seed, "pace"), &PACES),
            torn_writes,
            snapshot_every: if installs || adds_bulk { 50 } else { snapshot_every },
            keep_logs: if installs { 10 } else { keep_logs },
            faults,
            all_at_once,
            load: LoadConfig {
                clients: rng.random_range(1..=3),
                pause_ms: *pick(rng, &LOADS_MS),
                bulk_invoices: if adds_bulk { BULK_INVOICES } else { 0 },
            },
            payments: payments(rng, lags, replays_ghosts, blocks_jump, avoids_dust, has_hostile_peer),
            lnds: SimLndConfig {
                proxies,
                cln,
                slots: if has_few_slots { FEW_SLOTS } else { CHANNEL_SLOTS_MAX.into() },
                ..lnds(rng, &mut random::stream(seed, "commitments"), replays_ghosts)
            },
        }
    }
}

/// Draws the enabled faults and their mean intervals. See [`FaultKind::is_late`] for the second stream.
fn faults(rng: &mut StdRng, late: &mut StdRng) -> Vec<(FaultKind, u64)> {
    let mut faults = Vec::new();
    for kind in FaultKind::all() {
        // By default, a fault is enabled in one of four runs, with a mean interval of 3 to 60 seconds. Crashes at
        // fault points are more frequent because there are many points.
        let (chance, least, most) = match kind {
            FaultKind::CrashAtPoint => (0.3, 1_000.0_f64, 8_000.0_f64),
            // These faults take several seconds and often cannot start because a precondition is not met, so they
            // are attempted more often.
            FaultKind::StaleTail
            | FaultKind::LaggingOwner
            | FaultKind::LndStrands
            | FaultKind::LastBlocks
            | FaultKind::ListsWait
            | FaultKind::HostilePeer
            | FaultKind::FirewallRules
            | FaultKind::Leaves => (0.25, 2_000.0, 10_000.0),
            // Each attack sends dozens of HTLCs, which makes frequent ones expensive.
            FaultKind::Flood | FaultKind::SlowHolder => (0.25, 10_000.0, 30_000.0),
            FaultKind::DisturbPaying => (0.25, 1_500.0, 8_000.0),
            FaultKind::StopSender => {
                let sends = faults.iter().any(|(kind, _)| *kind == FaultKind::DisturbPaying);
                (f64::from(u8::from(sends)), 8_000.0, 60_000.0)
            }
            _ => (0.25, 3_000.0, 60_000.0),
        };
        let rng = if kind.is_late() { &mut *late } else { &mut *rng };
        if rng.random_bool(chance) {
            let mean = rng.random_range(least.ln()..most.ln()).exp();
            let mean = Duration::from_secs_f64(mean / 1000.0);
            faults.push((kind, u64::try_from(mean.as_millis()).unwrap_or(u64::MAX)));
        }
    }
    faults
}

/// Enables both slow-holding peers and rule changes if either is enabled, because limits matter only under load.
fn pair_firewall_faults(faults: &mut Vec<(FaultKind, u64)>) {
    let pair = [(FaultKind::SlowHolder, 15_000), (FaultKind::FirewallRules, 5_000)];
    let missing: Vec<_> =
        pair.into_iter().filter(|(kind, _)| faults.iter().all(|(other, _)| other != kind)).collect();
    if let [one] = missing[..] {
        faults.push(one);
    }
}

fn pick<'a, T>(rng: &mut StdRng, choices: &'a [T]) -> &'a T {
    &choices[rng.random_range(0..choices.len())]
}

fn network(rng: &mut StdRng) -> NetConditions {
    let least = *pick(rng, &LEAST_DELAYS_MS);
    NetConditions {
        delay_ms: least..=least + *pick(rng, &[0, 3, 10, 30]),
        slow: *pick(rng, &[0.0, 0.0, 0.001, 0.01, 0.05]),
        slow_ms: 50..=*pick(rng, &[100, 400, 1_500]),
        duplicate: *pick(rng, &[0.0, 0.0, 0.01, 0.1]),
        in_order: rng.random_bool(0.3),
        ..NetConditions::default()
    }
}

/// Gives one run in twelve a round trip of 100 ms, in which a heartbeat has time for only one.
fn perhaps_distant(network: NetConditions, seed: u64) -> NetConditions {
    let is_distant = random::stream(seed, "distance").random_ratio(1, 12);
    if is_distant { NetConditions { delay_ms: 50..=53, ..network } } else { network }
}

/// Adds lost responses, and requests that arrive after their connection broke, to the network conditions.
fn with_message_faults(network: NetConditions, rng: &mut StdRng) -> NetConditions {
    NetConditions {
        lose: *pick(rng, &[0.0, 0.0, 0.0005, 0.005]),
        stray: *pick(rng, &[0.0, 0.0, 0.0005, 0.005]),
        stray_ms: 100..=*pick(rng, &[300, 1_000, 3_000]),
        ..network
    }
}

/// Removes everything that can randomly delay a heartbeat, so that any election has another cause.
fn without_jitter(network: NetConditions, disk: DiskLatency) -> (NetConditions, DiskLatency) {
    let sync_ms = (*disk.sync_ms.start()).min(5)..=(*disk.sync_ms.end()).min(QUICK_SYNC_MS);
    (NetConditions { slow: 0.0, lose: 0.0, stray: 0.0, ..network }, DiskLatency { sync_ms, ..disk })
}

fn disk(rng: &mut StdRng) -> DiskLatency {
    let sync = *pick(rng, &[1, 2, 5, 20]);
    DiskLatency { sync_ms: sync..=sync + *pick(rng, &[0, 2, 30]), other_ms: 0..=*pick(rng, &[0, 2, 20]) }
}

fn payments(
    rng: &mut StdRng,
    lags: bool,
    replays_ghosts: bool,
    blocks_jump: bool,
    avoids_dust: bool,
    has_hostile_peer: bool,
) -> PaymentsConfig {
    let mut weight = || *pick(rng, &[0, 0, 1, 3, 10]);
    let mix = PaymentMix {
        // The weight is at least 1, so that every run has payments.
        single: 1 + weight(),
        multi_part: weight(),
        two_phase: weight(),
        stateless: weight(),
        overpaid: weight(),
        duplicate: weight(),
        probe: weight(),
        abandoned: 0,
        expired: weight(),
        cancelled: weight(),
        forward: weight(),
        held: weight(),
        given: weight(),
    };
    // Add invalid payments, so that a lagging link owner receives HTLCs that it could fail.
    let mix = PaymentMix { probe: mix.probe + if lags { 10 } else { 0 }, ..mix };
    // Add abandoned payments, so that the invoice is still unpaid when LND replays a resolved HTLC.
    let mix = PaymentMix { abandoned: if replays_ghosts { 5 } else { 0 }, ..mix };
    // Add forwards, so that a hostile peer has HTLCs that it can make LND replay.
    let mix = PaymentMix { forward: mix.forward + if has_hostile_peer { 30 } else { 0 }, ..mix };
    // Two-phase payments require the application to settle.
    let auto_settle = mix.two_phase == 0;
    PaymentsConfig { mix, pause_ms: *pick(rng, &[700, 1_500, 4_000]), auto_settle, blocks_jump, avoids_dust }
}

/// Draws the LND configuration. With `replays_ghosts`, commitments are batched, which makes LND replay already resolved
/// HTLCs after a restart.
fn lnds(rng: &mut StdRng, commitments: &mut StdRng, replays_ghosts: bool) -> SimLndConfig {
    SimLndConfig {
        nodes: rng.random_range(2..=3),
        channels: rng.random_range(1..=2),
        standbys: rng.random_bool(0.3),
        proxies: false,
        cln: false,
        slots: CHANNEL_SLOTS_MAX.into(),
        block_ms: *pick(rng, &[4_000, 15_000, 60_000]),
        commitment_ms: *pick(
            commitments,
            if replays_ghosts { &COMMITMENTS_MS[1..] } else { &COMMITMENTS_MS },
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_seed_determines_the_configuration() {
        for seed in 0..100 {
            assert_eq!(RunConfig::draw(seed), RunConfig::draw(seed));
        }
        assert_ne!(RunConfig::draw(1).faults, RunConfig::draw(2).faults);
    }

    #[test]
    fn only_some_seeds_inject_faults_on_all_processes_and_they_cover_every_such_fault() {
        let (with, without): (Vec<_>, Vec<_>) =
            (1..1_000).map(RunConfig::draw).partition(|run| !run.all_at_once.is_empty());
        assert!((100..200).contains(&with.len()), "{} of 1,000 seeds", with.len());
        for run in without {
            assert_eq!(run, RunConfig::draw_with(run.seed, |_| Vec::new()));
        }
        for fault in Fault::all_at_once() {
            let mut runs = with.iter().filter(|run| run.all_at_once.iter().any(|(one, _)| *one == fault));
            assert!(runs.clone().count() >= 3, "{fault}");
            assert!(fault.target != FaultTarget::AllProxies || runs.all(|run| run.lnds.proxies), "{fault}");
        }
    }

    #[test]
    fn every_setting_varies_between_seeds() {
        let drawn: Vec<RunConfig> = (0..300).map(RunConfig::draw).collect();
        let sizes: BTreeSet<usize> = drawn.iter().map(|swarm| swarm.replicas).collect();
        assert_eq!(sizes, BTreeSet::from([3, 4, 5]));
        let paces: BTreeSet<u32> = drawn.iter().map(|swarm| swarm.pace).collect();
        assert_eq!(paces, BTreeSet::from([1, 2, 3]));
        for kind in FaultKind::all() {
            let with =
                drawn.iter().filter(|swarm| swarm.faults.iter().any(|(fault, _)| *fault == kind)).count();
            assert!((45..120).contains(&with), "{kind:?} is enabled in {with} of 300 seeds");
        }
        assert!(drawn.iter().any(|swarm| swarm.faults.len() <= 4));
        let adds_bulk = drawn.iter().filter(|swarm| swarm.load.bulk_invoices > 0).count();
        assert!((15..60).contains(&adds_bulk), "{adds_bulk} of 300 seeds add unpaid invoices in bulk");
        assert!(drawn.iter().all(|swarm| swarm.payments.mix.single > 0));
    }
}
