use super::{Area, Entry, Label, Severity, Source, areas, catalogue, rules};
use crate::handlers::alarms::facts::Check;
use muxd_replica::telemetry::CATALOGUE;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

#[test]
fn the_committed_alert_rules_match_the_catalogue() {
    let path = in_repository("deploy/helm/mux/files/rules.yaml");
    if std::env::var_os("MUX_WRITE_RULES").is_some() {
        fs::write(&path, rules::yaml()).unwrap();
    }
    assert!(
        fs::read_to_string(&path).unwrap() == rules::yaml(),
        "rules.yaml differs from the catalogue; regenerate it with: MUX_WRITE_RULES=1 cargo test -p muxd-api catalogue"
    );
}

#[test]
fn every_entry_has_a_unique_name_an_area_and_an_alert_unless_prometheus_cannot_see_it() {
    let mut names = BTreeSet::new();
    for entry in catalogue() {
        let name = entry.name;
        assert!(name.starts_with("Mux") && names.insert(name), "{name}");
        assert!(!entry.areas().is_empty() && entry.remedy.ends_with('.'), "{name}");
        let is_alert = entry.severity != Severity::Unchecked && entry.source != Source::Doctor;
        assert_eq!(!entry.summary.is_empty(), is_alert, "{name}");
        assert!(entry.source != Source::Prometheus || !entry.query.is_empty(), "{name}");
    }
}

#[test]
fn every_entry_has_a_runbook_and_every_runbook_an_entry() {
    for entry in catalogue() {
        let text = fs::read_to_string(in_repository(&entry.runbook())).unwrap_or_default();
        let heading = format!("# {}\n", entry.name);
        assert!(text.contains(&heading), "{} lacks the heading {heading}", entry.runbook());
    }
    for file in fs::read_dir(in_repository("deploy/runbooks")).unwrap() {
        let text = fs::read_to_string(file.unwrap().path()).unwrap();
        let headings = text.lines().filter_map(|line| Some(line.strip_prefix('#')?.trim_matches(['#', ' '])));
        for name in headings.filter(|heading| heading.starts_with("Mux")) {
            assert!(Entry::named(name).is_some(), "the runbook {name} has no entry");
        }
    }
}

#[test]
fn a_check_that_could_not_be_made_concerns_the_areas_of_the_alarms_that_it_hides() {
    assert_eq!(areas::proxies::PROXY_ABSENT.areas(), [Area::Proxies, Area::Channels, Area::Journals]);
    let without_quorum = areas::replicas::CLUSTER_UNCHECKED.areas();
    assert!(without_quorum.contains(&Area::Payments) && !without_quorum.contains(&Area::Disks));
}

#[test]
fn the_checks_and_the_gauge_use_only_documented_metrics_and_labels() {
    let labels_of =
        |name: &str| CATALOGUE.iter().find(|metric| metric.name == name).map(|metric| metric.labels);
    for check in areas::ALL.iter().flat_map(|(_, checks)| *checks) {
        if let Check::Metric(name, ..) = check {
            assert!(labels_of(name).is_some_and(|labels| labels.len() <= 1), "{name}");
        }
    }
    let documented = labels_of("mux_alarm_active").unwrap();
    assert!(Label::ALL.iter().all(|label| documented.contains(&label.name())), "{documented:?}");
}
