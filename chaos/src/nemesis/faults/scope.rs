//! Whether a fault hits one process or all processes of a group, and which kinds can do the latter.

use super::FaultKind;
use serde::Serialize;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum FaultScope {
    /// One process or connection, which is chosen so that the cluster keeps working.
    One,
    AllReplicas,
    /// All proxies, while their nodes keep running.
    AllProxies,
    /// All front nodes, or the network between them and all replicas. A proxy shares its node's network.
    AllFrontNodes,
}

/// A kind of fault and its scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Fault {
    pub(crate) kind: FaultKind,
    pub(crate) scope: FaultScope,
}

impl FaultKind {
    pub(crate) fn on_one(self) -> Fault {
        Fault { kind: self, scope: FaultScope::One }
    }

    /// Returns the faults of this kind that hit all processes of a group at once.
    pub(crate) fn on_all(self) -> impl Iterator<Item = Fault> {
        use FaultScope::{AllFrontNodes, AllProxies, AllReplicas};
        let scopes: &[FaultScope] = match self {
            // `Rolling` sends SIGTERM to all replicas, or SIGHUP to all proxies. A proxy's disk holds its journal.
            Self::Kill | Self::Pause | Self::Rolling | Self::FullDisk | Self::SlowDisk => {
                &[AllReplicas, AllProxies]
            }
            Self::OneWay | Self::Delay | Self::HalfOpen | Self::Reset => &[AllReplicas, AllFrontNodes],
            // `LndCut` is the partition of the proxies. Only replicas have a clock offset and feature levels.
            Self::Partition | Self::SkewedClock | Self::OtherVersion => &[AllReplicas],
            Self::LndCut
            | Self::LndRestart
            | Self::LndKill
            | Self::StreamCut
            | Self::ReplayStorm
            | Self::LostSettle
            | Self::ForceClose => &[AllFrontNodes],
            // These kinds always hit all replicas or all nodes.
            Self::Outage | Self::Block => &[],
            // There is only one leader. On all replicas, this is `Partition`.
            Self::MinorityLeader => &[],
            // The members must commit their own replacement. After the loss of all, only a restore helps, which
            // `simulate --disaster` tests.
            Self::Replace => &[],
        };
        scopes.iter().map(move |&scope| Fault { kind: self, scope })
    }
}

impl Fault {
    /// Returns the name used in reports.
    pub(crate) fn name(self) -> String {
        let group = match self.scope {
            FaultScope::One => return self.kind.name(),
            FaultScope::AllReplicas => "replicas",
            FaultScope::AllProxies => "proxies",
            FaultScope::AllFrontNodes => "front nodes",
        };
        format!("{} (all {group})", self.kind.name())
    }

    /// Works like [`FaultKind::closes_for_ms`], in any scope.
    pub(crate) fn closes_for_ms(self) -> Option<u64> {
        match (self.kind, self.scope) {
            (kind, FaultScope::One) => kind.closes_for_ms(),
            // Slow replicas still form a quorum. A proxy works without its journal, and through a hot restart.
            (FaultKind::Delay | FaultKind::SlowDisk, _)
            | (FaultKind::FullDisk | FaultKind::Rolling, FaultScope::AllProxies) => None,
            (kind, _) => kind.closes_for_ms().or_else(|| FaultKind::Outage.closes_for_ms()),
        }
    }
}
