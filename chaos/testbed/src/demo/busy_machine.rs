//! Adapts the demo to a machine with much other work, on which the replicas would miss their heartbeats.

use super::DemoError;
use crate::cluster::ClusterOptions;
use std::fmt;

/// The load average per core from which the load is the likely cause of an error.
const BUSY_PER_CORE: f64 = 2.0;

/// The load average per core from which the default timeouts are too short.
const OVERLOADED_PER_CORE: f64 = 8.0;

/// Ten times the default election timeout, and the settings that depend on it.
const LONG_TIMEOUTS: [(&str, &str); 4] = [
    ("raft.heartbeat_ms", "500"),
    ("raft.election_min_ms", "3000"),
    ("raft.election_max_ms", "6000"),
    ("links.quorum_lost_after_ms", "12000"),
];

pub(super) fn lengthen_timeouts(options: &mut ClusterOptions) {
    options.settings.extend(LONG_TIMEOUTS.map(|(key, value)| (key.to_owned(), value.to_owned())));
}

/// The load of a busy machine.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct BusyMachine {
    load_average: f64,
    cores: u32,
}

impl BusyMachine {
    /// Returns `None` if the machine is not busy, or does not report its load.
    pub(super) fn detect() -> Option<Self> {
        let cores = std::thread::available_parallelism().ok()?.get().try_into().ok()?;
        Self::parse(&std::fs::read_to_string("/proc/loadavg").ok()?, cores)
    }

    fn parse(loadavg: &str, cores: u32) -> Option<Self> {
        let load_average = loadavg.split(' ').next()?.parse().ok()?;
        (load_average >= BUSY_PER_CORE * f64::from(cores)).then_some(Self { load_average, cores })
    }

    pub(super) fn needs_long_timeouts(self) -> bool {
        self.load_average >= OVERLOADED_PER_CORE * f64::from(self.cores)
    }

    /// Lengthens the timeouts, and returns the message for the user.
    pub(super) fn adapt(self, options: &mut ClusterOptions) -> String {
        lengthen_timeouts(options);
        format!(
            "The machine is busy ({self}), so the replicas use longer timeouts, and a failover can take seconds."
        )
    }

    /// Adds the likely cause to an error.
    pub(super) fn explain(self, error: &DemoError) -> DemoError {
        DemoError::StepFailed(format!(
            "{error}\nThe likely cause is that the machine is overloaded ({self}), so that the replicas miss their \
             heartbeats. Stop other programs, and try again."
        ))
    }
}

impl fmt::Display for BusyMachine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "load average {:.0} on {} cores", self.load_average, self.cores)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::Executable;
    use muxd_setup::config::Config;
    use muxd_setup::init::{ClusterPlan, write_cluster};

    #[test]
    fn a_busy_machine_gets_valid_longer_timeouts_and_is_named_as_the_cause() {
        let loadavg = "30.42 12.00 4.10 33/412 9001\n";
        let needs = |cores| BusyMachine::parse(loadavg, cores).map(BusyMachine::needs_long_timeouts);
        assert_eq!([2, 8, 16].map(needs), [Some(true), Some(false), None]);
        let (busy, mut options) =
            (BusyMachine::parse(loadavg, 2).unwrap(), ClusterOptions::new(Executable::at("demo")));
        busy.adapt(&mut options);
        let dir = tempfile::tempdir().unwrap();
        let plan =
            ClusterPlan { settings: options.settings, ..ClusterPlan::loopback(dir.path().join("mux"), 3) };
        let config = Config::load(&write_cluster(&plan).unwrap().replicas[0].config, &[]).unwrap();
        assert_eq!(config.raft.election_min_ms, 3_000);
        let explained = busy.explain(&DemoError::StepFailed("timed out".into())).to_string();
        assert!(explained.starts_with("timed out\n") && explained.contains("load average 30 on 2 cores"));
    }
}
