use super::FaultKind;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use std::fmt;

/// The share of the runs in which some faults hit all processes at once.
const SHARE_OF_RUNS: f64 = 0.15;

/// The number of such faults in each of those runs.
const FAULTS_PER_RUN: usize = 3;

/// The processes that a fault hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
pub enum FaultTarget {
    /// One process or connection, which the fault chooses.
    #[display("one process")]
    One,
    /// All replicas at once.
    #[display("all replicas")]
    AllReplicas,
    /// All proxies at once, while their nodes keep running.
    #[display("all proxies")]
    AllProxies,
    /// All front nodes at once, with their proxies.
    #[display("all front nodes")]
    AllFrontNodes,
}

/// A kind of fault and its target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fault {
    /// What happens.
    pub kind: FaultKind,
    /// Where it happens.
    pub target: FaultTarget,
}

impl Fault {
    /// Returns every fault that hits all processes of a group at once.
    pub fn all_at_once() -> impl Iterator<Item = Self> {
        FaultKind::all().flat_map(|kind| kind.groups().iter().map(move |&target| Self { kind, target }))
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} on {}", self.kind, self.target)
    }
}

impl FaultKind {
    /// Returns the groups of processes that this kind can hit all at once.
    const fn groups(self) -> &'static [FaultTarget] {
        use FaultTarget::{AllFrontNodes, AllProxies, AllReplicas};
        match self {
            // A proxy's disk holds its receipt journal.
            Self::Kill | Self::Pause | Self::FullDisk => &[AllReplicas, AllProxies],
            // A proxy shares its node's power, network and clock, so the faults of front nodes cover these.
            Self::PowerCut
            | Self::Partition
            | Self::OneWay
            | Self::Break
            | Self::SlowLink
            | Self::ClockJump
            | Self::SlowDisk
            | Self::FailingDisk
            | Self::KillDecider
            | Self::CrashAtPoint
            | Self::Upgrade
            | Self::Leaves => &[AllReplicas],
            Self::LndKill
            | Self::LndRestart
            | Self::LndCut
            | Self::LndStorm
            | Self::LndLosesAnswers
            | Self::LndForceClose
            | Self::LndPause
            | Self::LndCutOff
            | Self::LndDropsFinals
            | Self::LaggingOwner
            | Self::ListsWait
            | Self::HostilePeer
            | Self::Flood
            | Self::SlowHolder => &[AllFrontNodes],
            // These kinds hit all replicas, proxies or nodes by themselves, always or half of the time.
            Self::PowerCutAll | Self::FirewallRules | Self::BackendStops | Self::DisturbPaying => &[],
            // These kinds mine blocks, and all nodes share the chain.
            Self::Blocks
            | Self::Reorg
            | Self::LastBlocks
            | Self::BlocksLeap
            | Self::LndFails
            | Self::LndStrands => &[],
            // Only one replica leads, or sends a payment. On all, these are `Kill`, `Pause`, `Partition` and `Break`.
            Self::KillLeader
            | Self::PauseLeader
            | Self::CutOffLeader
            | Self::LosesLeader
            | Self::StopSender => &[],
            // These kinds need a majority that goes on without the target: to send it a snapshot, to replace its log,
            // to remove it, or to bootstrap the cluster.
            Self::CrashInInstall | Self::StaleTail | Self::Shrink | Self::FoundedShort => &[],
            // Only a restore follows the loss of all disks, which `simulate --disaster` tests.
            Self::Wipe | Self::LosesNamed => &[],
        }
    }
}

/// Draws the faults that hit all processes at once, each with its mean interval in milliseconds. Most runs have none.
pub(super) fn draw(rng: &mut StdRng, has_proxies: bool) -> Vec<(Fault, u64)> {
    if !rng.random_bool(SHARE_OF_RUNS) {
        return Vec::new();
    }
    let (of_proxies, others): (Vec<Fault>, Vec<Fault>) =
        Fault::all_at_once().partition(|fault| fault.target == FaultTarget::AllProxies);
    // Few runs have proxies, so each of them gets a fault of its proxies.
    let of_proxies = of_proxies.choose(rng).filter(|_| has_proxies);
    let chosen = of_proxies.into_iter().chain(others.sample(rng, FAULTS_PER_RUN));
    chosen.take(FAULTS_PER_RUN).map(|fault| (*fault, rng.random_range(6_000..=20_000))).collect()
}
