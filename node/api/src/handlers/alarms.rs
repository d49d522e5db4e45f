//! The alarms of `muxcli status`, `muxcli doctor`, the console and Prometheus.
//!
//! * `catalogue` defines an [`Entry`], from which its tests generate the alert rule.
//! * [`areas`] has the entries and their checks.
//! * `collect` gathers the `facts` and runs the checks. Each result is a [`Finding`].
//! * `overview` reports on the cluster with its findings, and `receiving` sums it up.
//! * `maintenance` finds the disabled nodes that must not be down.
//! * `history` tells a routine procedure from a fault.
//! * `gauge` exports the findings as a metric.

pub mod areas;
mod catalogue;
mod collect;
mod facts;
mod finding;
mod gauge;
mod history;
mod maintenance;
mod overview;
mod receiving;

pub use catalogue::{Area, Entry, Label, Need, Severity, Source, catalogue};
pub(super) use collect::{add_own_findings, confirmed_overview};
pub use finding::Finding;
pub use gauge::AlarmGauge;
