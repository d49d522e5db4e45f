//! This process's own metrics, now and about ten minutes ago. The console's alarms are derived from them, so that they
//! agree with Prometheus.

use metrics_exporter_prometheus::PrometheusHandle;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::OnceLock;

/// The number of snapshots that are kept, one per minute.
const SNAPSHOTS_MAX: usize = 10;

/// A counter that also counts old entries while a restarted replica applies them again. It counts from the first
/// snapshot instead of from the start.
pub const REPLAYED: &str = "mux_alarms_total";

/// The recorder is global, so its history is too.
static RECORDER: OnceLock<(PrometheusHandle, Mutex<VecDeque<MetricValues>>)> = OnceLock::new();

/// The values of the metrics with at most one label, by name and label value. Omits the buckets of histograms.
#[derive(Clone, Debug, Default)]
pub struct MetricValues(BTreeMap<(String, String), f64>);

impl MetricValues {
    /// Reads the Prometheus text format.
    pub fn parse(text: &str) -> Self {
        let sample = |line: &str| {
            let (series, value) = line.rsplit_once(' ')?;
            let (name, label) = match series.split_once('{') {
                Some((name, labels)) => (name, labels.split_once("=\"")?.1.strip_suffix("\"}")?),
                None => (series, ""),
            };
            if name.ends_with("_bucket") || label.contains('"') {
                return None;
            }
            Some(((name.to_owned(), label.to_owned()), value.parse().ok()?))
        };
        Self(text.lines().filter(|line| !line.starts_with('#')).filter_map(sample).collect())
    }

    /// Returns each label value of a metric with its value.
    pub fn series<'a>(&'a self, name: &'a str) -> impl Iterator<Item = (&'a str, f64)> {
        let all = self.0.range((name.to_owned(), String::new())..);
        all.take_while(move |((known, _), _)| known == name)
            .map(|((_, label), value)| (label.as_str(), *value))
    }

    pub fn get(&self, name: &str, label: &str) -> Option<f64> {
        self.0.get(&(name.to_owned(), label.to_owned())).copied()
    }
}

pub(super) fn follow(handle: PrometheusHandle) {
    // The initial entry is empty, so that counters count from the start of the process.
    RECORDER.get_or_init(|| (handle, Mutex::new(VecDeque::from([MetricValues::default()]))));
}

/// Takes a snapshot. Call this once per minute, first when the replica has had time to catch up.
pub fn take_snapshot() {
    let Some((handle, snapshots)) = RECORDER.get() else { return };
    let values = MetricValues::parse(&handle.render());
    let mut snapshots = snapshots.lock();
    if let Some(start) = snapshots.front_mut().filter(|start| start.0.is_empty()) {
        start.0.extend(
            values
                .0
                .iter()
                .filter(|((name, _), _)| name == REPLAYED)
                .map(|(key, value)| (key.clone(), *value)),
        );
    }
    if snapshots.len() == SNAPSHOTS_MAX {
        snapshots.pop_front();
    }
    snapshots.push_back(values);
}

/// Returns the current values and the oldest snapshot. Both are empty if no recorder is installed.
pub fn now_and_earlier() -> (MetricValues, MetricValues) {
    let Some((handle, snapshots)) = RECORDER.get() else { return Default::default() };
    (MetricValues::parse(&handle.render()), snapshots.lock().front().cloned().unwrap_or_default())
}
