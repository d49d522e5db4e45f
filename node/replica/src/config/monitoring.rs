//! The `[monitoring]` section: the thresholds of alarms.

use figment::value::{Dict, Value};
use muxd_common::config::ConfigReader;
use serde::{Deserialize, Serialize};

/// The Helm chart of 0.10.0 sets the default with this variable.
const CHART_VARIABLE: &str = "MUXD_MIN_RECEIVABLE_SAT";

/// The `[monitoring]` section.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Monitoring {
    /// The payment that the cluster must be able to receive, also after losing one of several front nodes.
    pub min_receivable_sat: u64,
}

impl Default for Monitoring {
    fn default() -> Self {
        Self { min_receivable_sat: 100_000 }
    }
}

pub(super) fn read(reader: &mut ConfigReader<'_>, given: &mut Dict) -> Monitoring {
    if let Ok(sat) = std::env::var(CHART_VARIABLE)
        && let Value::Dict(_, section) = given.entry("monitoring").or_insert_with(Dict::new)
    {
        section.entry("min_receivable_sat").or_insert(sat);
    }
    reader.section(given, "monitoring")
}
