//! Decides whether this replica should receive traffic. Unlike liveness, readiness depends on the rest of the cluster.

use mux_raft::consensus::RaftStatus;
pub use muxd_api::server::CallClass;
use muxd_replica::credentials::MissingKey;
use std::fmt::Write as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::watch;

/// The maximum number of committed entries that a ready replica may have left to apply.
const APPLY_LAG_MAX: u64 = 1_000;

/// Returns whether calls of this class can be served even if `check` fails.
fn does_without(class: CallClass, check: &str) -> bool {
    class == CallClass::WithoutQuorum
        && matches!(check, "admitted" | "leader" | "quorum" | "peers" | "reconciled" | "applied" | "disk")
}

/// The result of one readiness check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    /// The name of the check.
    pub name: &'static str,
    /// True if the check passed.
    pub ok: bool,
    /// A description of the observed state.
    pub seen: String,
}

/// The inputs of a replica's readiness checks.
#[derive(Debug, Default)]
pub struct Readiness {
    raft: std::sync::OnceLock<watch::Receiver<RaftStatus>>,
    serving: AtomicBool,
    draining: AtomicBool,
    has_lost_files: AtomicBool,
    is_log_stalled: AtomicBool,
    lacks_key: AtomicBool,
    undetermined: AtomicU64,
}

impl Readiness {
    /// Registers the Raft status channel once consensus has started.
    pub fn watch_raft(&self, raft: watch::Receiver<RaftStatus>) {
        // A replica starts consensus only once, so the cell is still empty.
        let _ = self.raft.set(raft);
    }

    /// Records that the API accepts calls.
    pub fn set_serving(&self) {
        self.serving.store(true, Ordering::Relaxed);
    }

    /// Sets the number of HTLCs whose state LND has not yet confirmed after a restore.
    pub(crate) fn set_in_doubt(&self, htlcs: u64) {
        self.undetermined.store(htlcs, Ordering::Relaxed);
    }

    /// Records whether the replica has lost its files. Its state then never catches up, so it must get no calls at all.
    pub(crate) fn set_lost_files(&self, has_lost: bool) {
        self.has_lost_files.store(has_lost, Ordering::Relaxed);
    }

    pub(crate) fn set_log_stalled(&self, is_stalled: bool) {
        self.is_log_stalled.store(is_stalled, Ordering::Relaxed);
    }

    /// Records whether the replica lacks the credential key, and so refuses every call.
    pub(crate) fn set_lacks_key(&self, lacks_key: bool) {
        self.lacks_key.store(lacks_key, Ordering::Relaxed);
    }

    /// Records that the replica is shutting down.
    pub fn drain(&self) {
        self.draining.store(true, Ordering::Relaxed);
    }

    /// Returns the fatal error that stopped consensus, if any. Such an error also fails the liveness probe.
    #[must_use]
    pub fn fatal(&self) -> Option<String> {
        self.raft.get().and_then(|raft| raft.borrow().fatal.clone())
    }

    /// Returns whether all checks that `work` requires pass.
    #[must_use]
    pub fn is_ready_for(&self, work: CallClass) -> bool {
        self.checks_for(work).iter().all(|check| check.ok)
    }

    /// Returns the results of all checks that `work` requires.
    #[must_use]
    pub(crate) fn checks_for(&self, work: CallClass) -> Vec<Check> {
        let mut checks: Vec<Check> =
            self.checks().into_iter().filter(|check| !does_without(work, check.name)).collect();
        if work == CallClass::WithoutQuorum {
            let applied = self.raft.get().map_or(0, |raft| raft.borrow().applied);
            checks.push(check("state", applied > 0, format!("applied the Raft log up to entry {applied}")));
        }
        checks
    }

    fn checks(&self) -> Vec<Check> {
        let draining = self.draining.load(Ordering::Relaxed);
        let serving = self.serving.load(Ordering::Relaxed);
        let mut checks = vec![
            check(
                "not-draining",
                !draining,
                if draining { "shutting down" } else { "no shutdown in progress" }.into(),
            ),
            check("api", serving, if serving { "listening" } else { "not started yet" }.into()),
        ];
        if self.lacks_key.load(Ordering::Relaxed) {
            checks.push(check("credential-key", false, MissingKey.to_string()));
        }
        if self.is_log_stalled.load(Ordering::Relaxed) {
            checks.push(check("disk", false, "the Raft log is not being synced".into()));
        }
        let Some(raft) = self.raft.get().map(|raft| raft.borrow().clone()) else {
            checks.push(check("consensus", false, "not started yet".into()));
            return checks;
        };
        let fatal = raft.fatal.clone();
        checks.push(check("consensus", fatal.is_none(), fatal.unwrap_or_else(|| "running".into())));
        let removed = raft.removed.clone();
        checks.push(check("member", removed.is_none(), removed.unwrap_or_else(|| "not removed".into())));
        if let Some(waits) = raft.waits.clone() {
            let name = if self.has_lost_files.load(Ordering::Relaxed) { "files" } else { "admitted" };
            checks.push(check(name, false, waits));
        }
        let leader = match (raft.leader, raft.quorum) {
            (None, _) => "no leader is known".into(),
            (Some(id), true) => format!("replica {id}"),
            (Some(id), false) if id == raft.id => {
                format!("this replica ({id}), but it cannot reach a quorum")
            }
            (Some(id), false) => format!("lost contact with the last leader, replica {id}"),
        };
        checks.push(check("leader", raft.leader.is_some() && raft.quorum, leader));
        let quorum = if raft.quorum { "in contact" } else { "out of contact" };
        checks.push(check("quorum", raft.quorum, quorum.into()));
        if !raft.refusals.is_empty() {
            // If another replica rejects this replica's Raft requests, readiness fails only while there is no leader,
            // because the rejections may then be the reason.
            let words = raft.refusals.iter().map(|(id, why)| format!("replica {id} refuses: {why}"));
            checks.push(check("peers", raft.leader.is_some(), words.collect::<Vec<_>>().join("; ")));
        }
        let undetermined = self.undetermined.load(Ordering::Relaxed);
        if undetermined > 0 {
            let seen = format!("{undetermined} undetermined HTLCs after a restore; see muxcli status");
            checks.push(check("reconciled", false, seen));
        }
        let lag = raft.committed.saturating_sub(raft.applied);
        // A joining replica hears from the leader before it learns the commit index.
        checks.push(match raft.applied {
            0 if raft.quorum => check("applied", false, "no entry is applied yet".into()),
            _ => check("applied", lag <= APPLY_LAG_MAX, format!("{lag} entries behind")),
        });
        checks
    }

    /// Formats the checks for operators, in the style of Kubernetes' verbose probe output.
    #[must_use]
    pub fn text(&self, work: CallClass) -> String {
        let mut text = String::new();
        for Check { name, ok, seen } in self.checks_for(work) {
            let sign = if ok { '+' } else { '-' };
            // Writing to a `String` cannot fail.
            let _ = writeln!(text, "[{sign}]{name} {}: {seen}", if ok { "ok" } else { "failed" });
        }
        let verdict = if self.is_ready_for(work) { "ready" } else { "not ready" };
        text.push_str(verdict);
        text.push('\n');
        text
    }
}

fn check(name: &'static str, ok: bool, seen: String) -> Check {
    Check { name, ok, seen }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failed(readiness: &Readiness) -> Vec<&'static str> {
        let checks = readiness.checks_for(CallClass::Any);
        checks.into_iter().filter(|check| !check.ok).map(|check| check.name).collect()
    }

    #[track_caller]
    fn assert_reports(readiness: &Readiness, line: &str) {
        let text = readiness.text(CallClass::Any);
        assert!(text.contains(line), "{text}");
    }

    #[test]
    fn each_failing_readiness_check_is_reported_by_name() {
        let readiness = Readiness::default();
        assert_eq!(failed(&readiness), ["api", "consensus"]);
        let (sender, receiver) = watch::channel(RaftStatus::default());
        readiness.watch_raft(receiver);
        readiness.set_serving();
        assert_eq!(failed(&readiness), ["leader", "quorum"]);
        sender.send_modify(|raft| {
            raft.refusals.insert(2, "this is replica 2 of cluster ab".into());
        });
        assert_eq!(failed(&readiness), ["leader", "quorum", "peers"]);
        let expected = "[-]peers failed: replica 2 refuses: this is replica 2 of cluster ab\n";
        assert_reports(&readiness, expected);
        sender.send_modify(|raft| {
            raft.leader = Some(2);
            raft.quorum = true;
        });
        assert_eq!(failed(&readiness), ["applied"], "a joining replica has an empty state");
        sender.send_modify(|raft| raft.applied = 1);
        assert!(readiness.is_ready_for(CallClass::Any));
        assert!(readiness.text(CallClass::Any).ends_with("\nready\n"));
        sender.send_modify(|raft| raft.quorum = false);
        assert_eq!(
            failed(&readiness),
            ["leader", "quorum"],
            "the leader is down, or this replica is in a minority"
        );
        assert_reports(&readiness, "[-]leader failed: lost contact with the last leader, replica 2");
        sender.send_modify(|raft| raft.quorum = true);
        sender.send_modify(|raft| raft.committed = APPLY_LAG_MAX + 2);
        assert_eq!(failed(&readiness), ["applied"]);
        sender.send_modify(|raft| {
            raft.committed = 0;
            raft.fatal = Some("disk".into());
        });
        assert_eq!(failed(&readiness), ["consensus"]);
        assert_eq!(readiness.fatal(), Some("disk".into()));
        sender.send_modify(|raft| raft.fatal = None);
        readiness.set_in_doubt(2);
        assert_eq!(failed(&readiness), ["reconciled"]);
        readiness.set_in_doubt(0);
        readiness.set_log_stalled(true);
        assert_eq!(failed(&readiness), ["disk"]);
        readiness.set_log_stalled(false);
        sender.send_modify(|raft| {
            raft.fatal = None;
            raft.removed = Some("replica 3 was removed".into());
        });
        assert_eq!(failed(&readiness), ["member"]);
        sender.send_modify(|raft| raft.removed = None);
        readiness.drain();
        assert_eq!(failed(&readiness), ["not-draining"]);
        assert_reports(&readiness, "[-]not-draining failed");
    }

    #[test]
    fn a_replica_without_a_quorum_stays_ready_for_calls_that_need_no_quorum() {
        let readiness = Readiness::default();
        let (sender, receiver) = watch::channel(RaftStatus::default());
        readiness.watch_raft(receiver);
        readiness.set_serving();
        assert!(
            !readiness.is_ready_for(CallClass::WithoutQuorum),
            "the replica has not applied any entry yet"
        );
        sender.send_modify(|raft| (raft.applied, raft.committed) = (1, APPLY_LAG_MAX * 2));
        assert!(readiness.is_ready_for(CallClass::WithoutQuorum) && !readiness.is_ready_for(CallClass::Any));
        sender.send_modify(|raft| raft.waits = Some("start the others".into()));
        assert!(readiness.text(CallClass::Any).contains("[-]admitted failed: start the others"));
        sender.send_modify(|raft| raft.removed = Some("replica 3 was removed".into()));
        assert!(!readiness.is_ready_for(CallClass::WithoutQuorum));
        sender.send_modify(|raft| raft.removed = None);
        assert!(readiness.is_ready_for(CallClass::WithoutQuorum));
        readiness.drain();
        assert!(!readiness.is_ready_for(CallClass::WithoutQuorum));
    }
}
