//! Reads the `[monitoring]` section: the thresholds of alarms.

use figment::value::{Dict, Value};
use muxd_common::config::ConfigReader;
use muxd_replica::config::Monitoring;

/// The Helm chart of 0.10.0 sets the default with this variable.
const CHART_VARIABLE: &str = "MUXD_MIN_RECEIVABLE_SAT";

pub(super) fn read(reader: &mut ConfigReader<'_>, given: &mut Dict) -> Monitoring {
    if let Ok(sat) = std::env::var(CHART_VARIABLE)
        && let Value::Dict(_, section) = given.entry("monitoring").or_insert_with(Dict::new)
    {
        section.entry("min_receivable_sat").or_insert(sat);
    }
    reader.section(given, "monitoring")
}
