//! Exports the findings as a gauge. Each replica exports what it would report to `muxcli status`, so the gauge needs
//! neither a leader nor a quorum. The text bypasses the metrics recorder, which cannot forget a series.

use super::catalogue::{Entry, Label};
use super::collect::confirmed_overview;
use super::finding::Finding;
use crate::handlers::shared::context::Context;
use crate::handlers::shared::left_nodes::follow_configuration;
use mux_proto::mux::v1::GetOverviewResponse;
use mux_raft::types::ReplicaId;
use muxd_common::task;
use muxd_replica::config::Monitoring;
use muxd_replica::telemetry::CATALOGUE;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

const NAME: &str = "mux_alarm_active";

/// The pause between two runs of the checks while the metrics are scraped.
const INTERVAL: Duration = Duration::from_secs(5);

/// The number of runs that follow a scrape at that interval.
const RUNS_PER_SCRAPE: u32 = 24;

/// The additional pause while the metrics are not scraped.
const IDLE_PAUSE: Duration = Duration::from_secs(55);

/// How long the series from before a leader change are kept, until the new leader has made its own observations.
const LEADER_CHANGE_HOLD: Duration = Duration::from_secs(20);

/// The gauge's text as of the last run of the checks.
#[derive(Debug, Default)]
pub struct AlarmGauge {
    text: Mutex<String>,
    scraped: Notify,
}

impl AlarmGauge {
    /// Returns the gauge in the Prometheus text format. Never waits for a check.
    pub fn scrape(&self) -> String {
        self.scraped.notify_one();
        self.text.lock().clone()
    }
}

impl Context {
    /// Applies the thresholds, and starts the task that runs the checks for the gauge.
    pub fn export_alarms(
        self: &Arc<Self>,
        monitoring: Monitoring,
        gauge: Arc<AlarmGauge>,
    ) -> AbortOnDropHandle<()> {
        self.monitoring.get_or_init(|| monitoring);
        let context = Arc::clone(self);
        AbortOnDropHandle::new(task::spawn(async move {
            tokio::join!(
                Box::pin(follow_configuration(&context)),
                Box::pin(run(Arc::clone(&context), gauge))
            );
        }))
    }
}

async fn run(context: Arc<Context>, gauge: Arc<AlarmGauge>) {
    let mut raft = context.consensus.status();
    let id = raft.borrow().id;
    // A replica that has just started is not cut off. Its first run also tells the others that it is back.
    let _ = timeout(INTERVAL, raft.wait_for(|raft| raft.quorum)).await;
    context.alarm_history.lock().started(id, context.wiring.clock.monotonic());
    let (mut series, mut runs_left) = (Series::default(), 1_u32);
    loop {
        let (overview, findings) = confirmed_overview(&context).await;
        let term = raft.borrow().term;
        series.update(&findings, &overview, id, term, context.wiring.clock.monotonic());
        let text = series.to_text();
        *gauge.text.lock() = text;
        metrics::counter!("mux_alarm_checks_total").increment(1);
        sleep(INTERVAL).await;
        let pause = if runs_left > 0 { Duration::ZERO } else { IDLE_PAUSE };
        let was_scraped = timeout(pause, gauge.scraped.notified()).await.is_ok();
        runs_left = if was_scraped { RUNS_PER_SCRAPE } else { runs_left.saturating_sub(1) };
    }
}

/// The label sets of the gauge. Times are relative to an arbitrary start.
#[derive(Default)]
struct Series {
    exported: BTreeSet<String>,
    /// The result of the last run before the leader changed or was lost, with its term and time.
    held: BTreeSet<String>,
    held_term: u64,
    held_at: Duration,
}

impl Series {
    fn update(
        &mut self,
        findings: &[Finding],
        overview: &GetOverviewResponse,
        id: ReplicaId,
        term: u64,
        now: Duration,
    ) {
        // A replica that is catching up has a quorum, but an old state.
        let is_up_to_date = overview.quorum && overview.replicas.iter().any(|one| one.id == id && one.ready);
        let mut current = BTreeSet::new();
        for finding in findings {
            let is_own = finding.alarm.subject.get(Label::Replica.name()) == Some(&id.to_string());
            let delay_secs = Entry::named(&finding.alarm.name).map_or(0, |entry| entry.delay_secs);
            for area in &finding.alarm.areas {
                let labels = labels(finding, area, !is_up_to_date && !is_own);
                if finding.age.as_secs() >= delay_secs || self.exported.contains(&labels) {
                    current.insert(labels);
                }
            }
        }
        let has_leader = overview.replicas.iter().any(|replica| replica.leader && replica.reachable);
        if (has_leader && term == self.held_term) || now >= self.held_at + LEADER_CHANGE_HOLD {
            self.held = if has_leader { current.clone() } else { BTreeSet::new() };
            (self.held_term, self.held_at) = (term, now);
        }
        current.extend(self.held.iter().cloned());
        self.exported = current;
    }

    fn to_text(&self) -> String {
        let help = CATALOGUE.iter().find(|metric| metric.name == NAME).map_or("", |metric| metric.help);
        let mut text = format!("# HELP {NAME} {help}\n# TYPE {NAME} gauge\n");
        text.extend(self.exported.iter().map(|labels| format!("{NAME}{{{labels}}} 1\n")));
        text
    }
}

fn labels(finding: &Finding, area: &str, is_isolated: bool) -> String {
    let mut all =
        vec![("name", finding.alarm.name.as_str()), ("severity", finding.severity.name()), ("area", area)];
    for label in Label::ALL {
        all.extend(finding.alarm.subject.get(label.name()).map(|value| (label.name(), value.as_str())));
    }
    all.extend(is_isolated.then_some(("isolated", "true")));
    let escaped = |value: &str| value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
    all.iter().map(|(name, value)| format!("{name}=\"{}\"", escaped(value))).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handlers::alarms::areas::{clocks, configuration, disks, nodes};
    use mux_proto::mux::v1::ReplicaOverview;

    /// Runs the checks on replica 1. Term 0 stands for a lost quorum.
    fn update(series: &mut Series, findings: &[Finding], term: u64, secs: u64) -> Vec<String> {
        let leader =
            ReplicaOverview { id: 1, leader: term > 0, reachable: true, ready: true, ..Default::default() };
        let overview = GetOverviewResponse { quorum: term > 0, replicas: vec![leader], ..Default::default() };
        series.update(findings, &overview, 1, term, Duration::from_secs(secs));
        series.to_text().lines().skip(2).map(str::to_owned).collect()
    }

    #[test]
    fn a_replica_without_a_quorum_marks_all_findings_as_isolated_except_those_about_itself() {
        let findings = [
            disks::DATA_LOST.raise(String::new()).about_replica(1),
            configuration::ZONE_MAJORITY.raise(String::new()).about(Label::Zone, "a\"b"),
        ];
        assert_eq!(
            update(&mut Series::default(), &findings, 0, 100),
            [
                r#"mux_alarm_active{name="MuxDataLost",severity="critical",area="disks",peer="1"} 1"#,
                r#"mux_alarm_active{name="MuxZoneMajority",severity="warning",area="zones",zone="a\"b",isolated="true"} 1"#,
            ]
        );
    }

    #[test]
    fn a_replica_that_is_catching_up_marks_its_findings_as_isolated() {
        let replicas = vec![ReplicaOverview { id: 1, reachable: true, ..Default::default() }];
        let overview = GetOverviewResponse { quorum: true, replicas, ..Default::default() };
        let mut series = Series::default();
        series.update(&[clocks::TIME_WRONG.raise(String::new())], &overview, 1, 1, Duration::ZERO);
        assert!(series.to_text().ends_with(",isolated=\"true\"} 1\n"), "{}", series.to_text());
    }

    #[test]
    fn a_series_ends_with_its_finding_but_outlasts_a_leader_change() {
        let (mut series, finding) = (Series::default(), [clocks::CLOCK_WRONG.raise(String::new())]);
        for (secs, term, found, exported) in
            [(100, 1, 1, 1), (105, 1, 0, 0), (110, 1, 1, 1), (115, 0, 0, 1), (120, 2, 0, 1), (130, 2, 0, 0)]
        {
            assert_eq!(update(&mut series, &finding[..found], term, secs).len(), exported, "{secs}");
        }
    }

    #[test]
    fn a_stream_that_is_missing_only_for_a_failover_gets_no_series() {
        for (age_secs, exported) in [(9, 0), (10, 1)] {
            let finding =
                Finding { age: Duration::from_secs(age_secs), ..nodes::NO_STREAM.raise(String::new()) };
            assert_eq!(update(&mut Series::default(), &[finding], 1, 100).len(), exported);
        }
    }
}
