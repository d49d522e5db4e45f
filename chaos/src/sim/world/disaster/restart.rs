//! Stops every replica and proxy for a long time, and checks that the cluster then serves again without an operator.

use super::Disaster;
use crate::sim::coverage::Condition;
use crate::sim::host::CrashKind;
use crate::sim::random;
use rand::RngExt as _;
use std::time::Duration;

/// Longer than the journals' limit on age.
const LONG_PAUSE: Duration = Duration::from_hours(40 * 24);

impl Disaster {
    /// Returns whether the runs of this seed restart everything before they lose their replicas.
    pub(crate) const fn restarts_everything(seed: u64) -> bool {
        seed % 3 == 2 && !Self::loses_journal(seed) && !Self::delays_journal(seed)
    }

    pub(super) fn restart_everything(&mut self) -> Result<(), String> {
        self.heal()?;
        let (is_nearly_full, first) = (self.rng.random(), self.rng.random_range(0..self.lnds.len()));
        self.log(format_args!(
            "everything will restart; the proxies' volumes are nearly full: {is_nearly_full}"
        ));
        self.faults.was_nearly_full |= is_nearly_full;
        self.lnds.iter().for_each(|lnd| lnd.receipts().set_nearly_full(is_nearly_full));
        self.run_for(Duration::from_secs(2))?;
        for host in &mut self.hosts {
            host.end(CrashKind::Killed);
        }
        for _ in 0..2 {
            self.lnds.iter().for_each(|lnd| lnd.receipts().advance(LONG_PAUSE));
            self.run_for(Duration::from_secs(1))?;
        }
        self.end_proxies();

        (0..self.members).for_each(|at| self.start_replica(at));
        let pause = random::time_in(&mut self.rng, &(0..=7_000));
        self.run_for(pause)?;
        let lnd = &mut self.lnds[first];
        lnd.receipts().set_sync_delay(random::time_in(&mut self.rng, &(100..=3_000)));
        if !lnd.is_up() {
            lnd.start(self.now);
        }
        lnd.start_proxy(self.now);
        self.wait_for("liveness: the restarted cluster to serve", Self::serves)?;
        self.coverage.met(Condition::RestartedWithOneProxy);
        self.coverage.met_if(Condition::RestartedOnFullVolumes, is_nearly_full);
        for lnd in &self.lnds {
            lnd.receipts().set_sync_delay(Duration::ZERO);
            lnd.receipts().set_nearly_full(false);
        }
        // The slow disk has left a gap.
        self.faults.damaged.insert(self.lnds[first].node());
        self.heal()
    }
}
