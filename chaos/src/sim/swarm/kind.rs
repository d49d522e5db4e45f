use clap::ValueEnum;
use serde::{Deserialize, Serialize};

/// A kind of fault that the simulation injects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum, Serialize, Deserialize)]
pub enum FaultKind {
    /// A replica is killed and restarted.
    Kill,
    /// The leader is killed and restarted.
    KillLeader,
    /// A replica loses power and is restarted.
    PowerCut,
    /// All replicas lose power at once and are restarted one by one.
    PowerCutAll,
    /// The network is partitioned into two groups.
    Partition,
    /// Messages between two replicas pass in one direction only.
    OneWay,
    /// The leader is isolated in both directions.
    CutOffLeader,
    /// A replica is paused.
    Pause,
    /// The leader is paused.
    PauseLeader,
    /// Connections between replicas break.
    Break,
    /// Messages between two replicas are slow.
    SlowLink,
    /// A replica's wall clock jumps.
    ClockJump,
    /// A replica's disk is slow.
    SlowDisk,
    /// A replica's disk fills up, and space is freed later.
    FullDisk,
    /// A replica's disk fails and works again after a restart.
    FailingDisk,
    /// An LND node is killed and restarts from its database. If it has a standby, the standby takes over.
    LndKill,
    /// An LND node shuts down gracefully and restarts.
    LndRestart,
    /// Connections to an LND node are reset, or stall.
    LndCut,
    /// All peers of an LND node disconnect and reconnect several times, so the node repeatedly replays its held HTLCs.
    LndStorm,
    /// An LND node keeps interceptor responses only in memory and then loses them.
    LndLosesAnswers,
    /// A channel is force-closed with its HTLCs.
    LndForceClose,
    /// Blocks are mined until a held HTLC is one block from LND's auto-fail height, and LND then fails it.
    LndFails,
    /// An LND node is paused.
    LndPause,
    /// Traffic between an LND node and a replica, usually the link owner, is blocked in one or both directions.
    LndCutOff,
    /// Blocks are mined rapidly, as long as no decided HTLC is waiting to be settled.
    Blocks,
    /// The leader is killed at the moment when an HTLC set is decided.
    KillDecider,
    /// A replica crashes at a fault point in its code.
    CrashAtPoint,
    /// A replica falls behind and crashes at a fault point while it installs a snapshot.
    CrashInInstall,
    /// A replica loses its disk and is replaced by one with a new ID.
    Wipe,
    /// A replica is upgraded from the previous version. Without this fault, all replicas start with the current
    /// version.
    Upgrade,
    /// The leader is isolated with many uncommitted entries, reconnects, and crashes while those entries are being
    /// replaced.
    StaleTail,
    /// A link owner lags behind the Raft log and has to reopen its stream.
    LaggingOwner,
    /// Healthy replicas are removed until three or fewer remain, and rejoin with new IDs.
    Shrink,
    /// An LND node temporarily drops its final HTLC events, as if no client had been subscribed.
    LndDropsFinals,
    /// The chain is reorganized. The replacement blocks arrive at once or gradually.
    Reorg,
    /// The peers of an LND node receive preimages but stop signing until the HTLCs are close to expiry. Runs with this
    /// fault allow the cluster to force-close channels.
    LndStrands,
    /// Blocks are mined until held HTLCs are close to expiry and LND auto-fails the unanswered ones.
    LastBlocks,
    /// The chain backend of one or all LND nodes stalls.
    BackendStops,
    /// Thousands of blocks are mined at once, and the LND nodes catch up. This happens only while no HTLC is in flight.
    BlocksLeap,
    /// An LND node stops listing its channels just as it replays its held HTLCs.
    ListsWait,
    /// Exactly one replica loses its connection to the leader. Runs with this fault have no randomly slow messages.
    LosesLeader,
    /// A replica shuts down gracefully, after transferring its links and leadership, and is restarted.
    Leaves,
    /// A replica loses its disk and rejoins automatically. Runs with this fault configure a name for every replica.
    LosesNamed,
    /// The cluster is bootstrapped with a bootstrap marker while one of its initial members is down.
    FoundedShort,
    /// A peer reconnects during a forward, settles the outgoing HTLC and withholds its revocation.
    HostilePeer,
    /// A peer sends many tiny unpaid parts, for its own invoice and for those of honest payers, and forwards to invented
    /// scids.
    Flood,
    /// A peer sends many forwards, and the next hop holds them for a long time.
    SlowHolder,
    /// An operator changes the firewall rules. This fault needs a run with proxies.
    FirewallRules,
    /// Paying nodes delay requests, hold HTLCs or find no route. Only runs with this fault send payments.
    DisturbPaying,
    /// A replica is killed or paused between the commit of an attempt and its request to LND. Every run that sends
    /// payments has this fault, and no other run.
    StopSender,
}

impl FaultKind {
    /// Returns all fault kinds in declaration order, which seeds depend on.
    pub fn all() -> impl Iterator<Item = Self> {
        Self::value_variants().iter().copied()
    }

    /// Returns whether this kind is drawn from a separate random stream. Newly added kinds use that stream, so that
    /// existing seeds that do not enable them still produce the same runs.
    pub(super) fn is_late(self) -> bool {
        self >= Self::StaleTail
    }
}
