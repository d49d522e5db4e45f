//! What the catalogue promises for an alarm.

use crate::observer::Surface;
use muxd_api::handlers::alarms::{self, Area, Severity, Source};
use std::time::Duration;

/// An alert whose `for` is longer only has to be pending.
pub(crate) const FOR_MAX: Duration = Duration::from_secs(30);

/// Bounds for an entry's stated time. It lacks the time that a process needs to notice the fault, and can be hours.
const WITHIN_MIN: Duration = Duration::from_secs(30);
const WITHIN_MAX: Duration = Duration::from_secs(120);

pub(crate) struct Entry {
    /// The checks of `muxcli doctor` that must not be "ok".
    pub(crate) areas: Vec<Area>,
    /// The time from the fault until a replica raises the alarm, without the delays of the metric and of Prometheus.
    pub(crate) within: Duration,
    /// Whether the severity `unchecked` counts as raised. An expected finding keeps it for the whole stated time.
    pub(crate) may_be_unchecked: bool,
    pub(crate) surfaces: &'static [Surface],
}

impl Entry {
    pub(crate) fn of(alarm: &str) -> Self {
        let entry = alarms::Entry::named(alarm).unwrap_or_else(|| panic!("the catalogue has no {alarm}"));
        let (stated, is_unchecked) =
            (Duration::from_secs(entry.stated_secs()), entry.severity == Severity::Unchecked);
        let surfaces: &'static [Surface] = match entry.source {
            Source::Doctor => &[Surface::Doctor],
            Source::Prometheus => &[Surface::Prometheus],
            Source::Replicas if is_unchecked => {
                &[Surface::Metric, Surface::Console, Surface::Status, Surface::Doctor]
            }
            Source::Replicas => &Surface::ALL,
        };
        Self {
            areas: entry.areas(),
            within: stated.clamp(WITHIN_MIN, WITHIN_MAX),
            may_be_unchecked: is_unchecked || stated > FOR_MAX,
            surfaces,
        }
    }
}
