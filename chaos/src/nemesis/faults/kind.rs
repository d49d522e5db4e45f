//! The kinds of faults that the nemesis injects.

use clap::ValueEnum;
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum FaultKind {
    /// A replica is killed with SIGKILL and restarted later.
    Kill,
    /// A replica is paused with SIGSTOP for long enough to lose its leadership and links, then resumed.
    Pause,
    /// All replicas are restarted with SIGTERM, one at a time.
    Rolling,
    /// One replica is partitioned from all other processes.
    Partition,
    /// Packets between one replica and its peers are dropped in one direction.
    OneWay,
    /// The leader is partitioned from its peers but still reaches its LND nodes.
    MinorityLeader,
    /// A replica is partitioned from one LND node.
    LndCut,
    /// All traffic to and from one replica is delayed.
    Delay,
    /// A connection stays open but carries no traffic in one direction.
    HalfOpen,
    /// One replica's connections are reset, and new ones are refused.
    Reset,
    /// A replica's disk fills up. If the replica exits, it must start again in the space of its ballast file.
    FullDisk,
    /// A replica's disk is slow.
    SlowDisk,
    /// A replica restarts with a wrong wall clock. The offset is applied in `mux_raft::clock`, the only place where
    /// `muxd` reads the clock apart from certificate validation, where minutes do not matter. libfaketime is not used
    /// because it is not installed everywhere and, by default, also shifts the monotonic clock, which is unrealistic.
    /// The other times that it would shift (log and file timestamps) affect no decision.
    SkewedClock,
    /// All replicas are killed at once. Only the safety guarantees hold during the outage.
    Outage,
    /// An LND node restarts.
    LndRestart,
    /// An LND node's process is killed and restarted.
    LndKill,
    /// An LND node drops its streams and keeps the interceptor slot occupied for a while.
    StreamCut,
    /// An LND node's peers reconnect repeatedly, so that every HTLC is replayed several times.
    ReplayStorm,
    /// An LND node restarts and loses the HTLC resolutions that it has not yet committed with its peers.
    LostSettle,
    /// A channel is force-closed with its pending HTLCs.
    ForceClose,
    /// A block is mined.
    Block,
    /// A new replica is added, then an old one is removed.
    Replace,
    /// A replica restarts with an older or newer version.
    OtherVersion,
}

impl FaultKind {
    /// Returns all fault kinds in declaration order, which seeds depend on.
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        Self::value_variants().iter().copied()
    }

    /// Returns the name used on the command line and in reports.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().expect("every fault kind should have a name").get_name().to_owned()
    }

    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::from_str(name, false).ok()
    }

    /// Returns the minimum and maximum duration in milliseconds, or zeros for a fault that determines its own duration.
    pub(crate) fn lasts_ms(self) -> (u64, u64) {
        match self {
            Self::Kill => (200, 5_000),
            // Up to 8 s, which exceeds both the longest election timeout and the 3 s after which a silent link owner
            // loses its links.
            Self::Pause => (1_000, 8_000),
            Self::Partition | Self::OneWay | Self::MinorityLeader | Self::LndCut => (1_500, 9_000),
            Self::Delay | Self::HalfOpen | Self::SlowDisk => (2_000, 8_000),
            Self::Reset => (300, 3_000),
            Self::FullDisk => (1_500, 5_000),
            Self::SkewedClock => (4_000, 12_000),
            Self::Outage => (300, 4_000),
            Self::LostSettle => (500, 2_000),
            Self::Rolling
            | Self::LndRestart
            | Self::LndKill
            | Self::StreamCut
            | Self::ReplayStorm
            | Self::ForceClose
            | Self::Block
            | Self::Replace
            | Self::OtherVersion => (0, 0),
        }
    }

    /// Returns whether this kind of fault can delay payments. Downtime is measured only for such kinds.
    pub(crate) fn disturbs(self) -> bool {
        self != Self::Block
    }

    /// Returns how many milliseconds the targeted nodes may remain unavailable to payers after the fault ends (see the
    /// availability check in [`crate::check`]). `None` means that they must stay available, because a majority of the
    /// replicas keeps working and can reach them.
    pub(crate) fn closes_for_ms(self) -> Option<u64> {
        match self {
            // Replicas must restart and elect a leader.
            Self::Outage => Some(5_000),
            // The node is down for up to 3.3 s.
            Self::LndRestart | Self::LndKill => Some(4_000),
            // LND detects a stalled connection only through its keepalive.
            Self::StreamCut => Some(15_000),
            // The node must finish restarting.
            Self::LostSettle => Some(1_000),
            Self::ReplayStorm => Some(500),
            Self::Kill
            | Self::Pause
            | Self::Rolling
            | Self::Partition
            | Self::OneWay
            | Self::MinorityLeader
            | Self::LndCut
            | Self::Delay
            | Self::HalfOpen
            | Self::Reset
            | Self::FullDisk
            | Self::SlowDisk
            | Self::SkewedClock
            | Self::ForceClose
            | Self::Block
            | Self::Replace
            | Self::OtherVersion => None,
        }
    }

    /// Returns whether this kind of fault needs a private mount namespace, because it mounts a file system.
    pub(crate) fn needs_zones(self) -> bool {
        self == Self::FullDisk
    }
}
