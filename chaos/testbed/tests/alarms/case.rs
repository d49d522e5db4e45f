//! One row of the table: a fault, the alarm that it raises, and the remedy.

use crate::monitored::{MonitoredCluster, Step, boxed};
use mux_testbed::cluster::ClusterOptions;

/// The methods describe the fields, in the order in which the driver uses them.
pub(crate) struct Case {
    pub(crate) alarm: &'static str,
    pub(crate) options: fn(&mut ClusterOptions),
    pub(crate) volume_megabytes: Option<u64>,
    pub(crate) prepare: Option<Step>,
    pub(crate) standing: &'static [&'static str],
    pub(crate) cause: Option<Step>,
    pub(crate) also: &'static [&'static str],
    pub(crate) check: Option<Step>,
    pub(crate) remedy: Option<Step>,
    pub(crate) is_remembered: bool,
}

impl Case {
    /// Every row needs a cause and a remedy.
    pub(crate) fn new(alarm: &'static str) -> Self {
        Self {
            alarm,
            options: |_| {},
            volume_megabytes: None,
            prepare: None,
            standing: &[],
            cause: None,
            also: &[],
            check: None,
            remedy: None,
            is_remembered: false,
        }
    }

    /// Changes the default cluster, which has one replica, and one LND with a proxy.
    pub(crate) fn options(self, options: fn(&mut ClusterOptions)) -> Self {
        Self { options, ..self }
    }

    /// Gives each replica and proxy a file system of this size. The row's name must contain `small_volume`, by which
    /// `.ci/run` knows that it needs mount namespaces.
    pub(crate) fn small_volumes(self, megabytes: u64) -> Self {
        Self { volume_megabytes: Some(megabytes), ..self }
    }

    /// Completes the set-up. The alarm must be absent afterwards.
    pub(crate) fn prepare(self, step: impl AsyncFnOnce(&mut MonitoredCluster) + 'static) -> Self {
        Self { prepare: Some(boxed(step)), ..self }
    }

    /// Lists the alarms that the set-up or the remedy may leave. They are ignored throughout.
    pub(crate) fn standing(self, standing: &'static [&'static str]) -> Self {
        Self { standing, ..self }
    }

    /// Causes the real condition. The alarm's time counts from the end of this step.
    pub(crate) fn cause(self, step: impl AsyncFnOnce(&mut MonitoredCluster) + 'static) -> Self {
        Self { cause: Some(boxed(step)), ..self }
    }

    /// Lists the other alarms that the fault may raise. They must clear too.
    pub(crate) fn also(self, also: &'static [&'static str]) -> Self {
        Self { also, ..self }
    }

    /// Makes further assertions while the alarm is raised.
    pub(crate) fn check(self, step: impl AsyncFnOnce(&mut MonitoredCluster) + 'static) -> Self {
        Self { check: Some(boxed(step)), ..self }
    }

    /// Follows the alarm's runbook.
    pub(crate) fn remedy(self, step: impl AsyncFnOnce(&mut MonitoredCluster) + 'static) -> Self {
        Self { remedy: Some(boxed(step)), ..self }
    }

    /// For an event that a replica reports for ten minutes. After the remedy, the driver restarts the replicas instead
    /// of waiting.
    pub(crate) fn remembered(self) -> Self {
        Self { is_remembered: true, ..self }
    }
}
