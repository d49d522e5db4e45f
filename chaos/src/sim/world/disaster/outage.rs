//! Keeps all replicas down until every HTLC has expired, while the peers leave decided settles unfinished.

use super::Disaster;
use crate::lndsim::core::Command;
use crate::sim::coverage::Condition;
use crate::sim::host::CrashKind;
use mux_proto::lndsim::v1::{SetStageLimitRequest, Stage};
use mux_raft::machine::State;
use mux_raft::machine::model::{FinalState, Htlc, Verdict};
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;
use std::time::Duration;

/// The time in which the replicas hand a decision over.
const HANDOVER: Duration = Duration::from_secs(3);

const BLOCK_INTERVAL: Duration = Duration::from_millis(500);

impl Disaster {
    /// Returns whether the runs of this seed have this outage instead of a restore.
    pub(crate) const fn outlasts_expiry(seed: u64) -> bool {
        seed % 10 == 9 && !Self::loses_journal(seed) && !Self::delays_journal(seed)
    }

    fn limit_stage(&self, limit: Stage) {
        let request = SetStageLimitRequest { chan_id: 0, limit: limit.into(), release_after_ms: 0 };
        self.lnds.iter().for_each(|lnd| lnd.command(Command::SetStageLimit(request)));
    }

    /// Returns the violations.
    pub(super) fn outlast_expiry(&mut self) -> Result<Vec<String>, String> {
        let stage =
            *[Stage::Mailbox, Stage::Sent, Stage::Signed].choose(&mut self.rng).unwrap_or(&Stage::Sent);
        self.limit_stage(stage);
        self.run_for(HANDOVER)?;
        let decided = |state: &State| {
            let unresolved = self
                .lnds
                .iter()
                .flat_map(|lnd| state.receiving.unresolved_htlcs(&lnd.node()).cloned().collect::<Vec<_>>());
            unresolved.filter(|htlc| htlc.verdict == Some(Verdict::Settle)).collect::<Vec<Htlc>>()
        };
        let decided = self.leader().ok_or("a healthy cluster has no leader")?.read(decided);
        self.shop.set_closed(true);
        self.run_for(HANDOVER)?;
        self.log(format_args!(
            "all replicas stop, with {} decided HTLCs at the stage {stage:?}",
            decided.len()
        ));
        for host in &mut self.hosts {
            host.end(CrashKind::PowerCut);
        }
        if self.rng.random() {
            for lnd in &mut self.lnds {
                lnd.end_proxy(CrashKind::PowerCut);
                lnd.end(CrashKind::PowerCut);
            }
            self.recover_nodes(1.0);
            self.run_for(HANDOVER)?;
            let limit = if self.rng.random() { stage } else { Stage::Final };
            self.limit_stage(limit);
        }
        while decided.iter().any(|htlc| self.chain.height() <= htlc.incoming_expiry) {
            self.mine(1);
            self.run_for(BLOCK_INTERVAL)?;
        }
        self.limit_stage(Stage::Final);
        (0..self.members).for_each(|at| self.start_replica(at));
        let unbooked = |run: &Self| {
            let is_booked = |htlc: &&Htlc| {
                let found =
                    run.leader().and_then(|leader| leader.replica.cell().find_htlc(&htlc.key).ok()?);
                found.is_some_and(|found| found.final_state == FinalState::Settled)
            };
            decided.iter().filter(|htlc| !is_booked(htlc)).map(|htlc| htlc.key).collect::<Vec<_>>()
        };
        for _ in 0..20 {
            if self.run_until(2 * HANDOVER, |run| unbooked(run).is_empty())? {
                break;
            }
            self.mine(10);
        }
        self.coverage.met_times(Condition::SettledWithoutReplicas, decided.len() as u64);
        Ok(unbooked(self)
            .iter()
            .map(|key| format!("outage: the decided HTLC {key} was not collected"))
            .collect())
    }
}
