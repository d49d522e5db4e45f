use super::{CATALOGUE, MetricKind, markdown};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Minimum number of metric names expected in the sources. Finding fewer means that the search is broken.
const NAMES_MIN: usize = 30;

/// The log targets that look like metric names.
const CRATES: [&str; 2] = ["mux_raft", "mux_raft_io"];

/// Returns the source files of all crates that emit metrics, except the catalogue and the readers of metrics.
fn sources() -> Vec<PathBuf> {
    let own = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut folders = [
        "../common",
        "../front-node",
        "../messenger",
        "../proxy",
        "../replica",
        "../access",
        "../setup",
        "../api",
        "../server",
        "../cli",
        "../../raft",
        "../../raft/io",
    ]
    .map(|name| own.join(name).join("src"))
    .to_vec();
    let mut files = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|ending| ending == "rs") {
                files.push(path);
            }
        }
    }
    let readers = ["telemetry/catalogue", "telemetry/recent.rs", "alarms/areas", "alarms/catalogue"];
    files.retain(|path| !readers.iter().any(|reader| path.to_string_lossy().contains(reader)));
    files
}

/// Finds the metric names in a source file: string literals with a metric prefix.
fn names(source: &str) -> impl Iterator<Item = String> {
    ["mux_", "process_"].into_iter().flat_map(move |prefix| {
        let opened = format!("\"{prefix}");
        let quoted: Vec<_> = source.split(&opened).skip(1).filter_map(|rest| rest.split_once('"')).collect();
        let plain = |name: &&str| name.bytes().all(|byte| byte == b'_' || byte.is_ascii_lowercase());
        let names = quoted.into_iter().map(|(name, _)| name).filter(plain);
        names.map(|name| format!("{prefix}{name}")).collect::<Vec<_>>()
    })
}

/// Returns the labels that a source file passes in the same call as the metric name.
fn labels(source: &str, name: &str) -> Vec<String> {
    let Some((_, rest)) = source.split_once(&format!("\"{name}\"")) else { return Vec::new() };
    let call = rest.split_once(')').map_or(rest, |(call, _)| call);
    let given = call.split('"').collect::<Vec<_>>();
    let labels = given.windows(2).filter(|pair| pair[1].trim_start().starts_with("=>"));
    labels.map(|pair| pair[0].to_owned()).collect()
}

/// Maps each metric name to the files that emit it.
fn emitted() -> BTreeMap<String, BTreeSet<PathBuf>> {
    let mut emitted: BTreeMap<String, BTreeSet<PathBuf>> = BTreeMap::new();
    for path in sources() {
        let source = std::fs::read_to_string(&path).unwrap();
        for name in names(&source) {
            if CRATES.contains(&name.as_str()) {
                continue;
            }
            emitted.entry(name).or_default().insert(path.clone());
        }
    }
    assert!(emitted.len() >= NAMES_MIN, "{emitted:?}");
    emitted
}

#[test]
fn the_catalogue_lists_exactly_the_metrics_that_are_emitted() {
    let emitted: BTreeSet<String> = emitted().into_keys().collect();
    let described: BTreeSet<String> = CATALOGUE.iter().map(|metric| metric.name.to_owned()).collect();
    let missing: Vec<_> = emitted.difference(&described).collect();
    assert!(missing.is_empty(), "without an entry in the catalogue: {missing:?}");
    let dead: Vec<_> = described.difference(&emitted).collect();
    assert!(dead.is_empty(), "never emitted: {dead:?}");
}

#[test]
fn every_metric_has_one_writer() {
    for (name, writers) in emitted() {
        assert_eq!(writers.len(), 1, "{name} is written by {writers:?}");
    }
}

#[test]
fn every_emitted_label_is_listed_in_the_catalogue() {
    for (name, writers) in emitted() {
        let metric = CATALOGUE.iter().find(|metric| metric.name == name).unwrap();
        for path in writers {
            for label in labels(&std::fs::read_to_string(&path).unwrap(), &name) {
                assert!(metric.labels.contains(&label.as_str()), "{name} has a label {label} in {path:?}");
            }
        }
    }
}

#[test]
fn every_predeclared_label_value_is_in_the_sources_and_in_the_help_text() {
    let sources: String = sources().iter().map(|path| std::fs::read_to_string(path).unwrap()).collect();
    let mut known = 0;
    for metric in CATALOGUE {
        for value in metric.values {
            known += 1;
            assert!(sources.contains(&format!("\"{value}\"")), "{}: nobody writes {value}", metric.name);
            assert!(metric.help.contains(value), "{}: {value} is not explained", metric.name);
        }
        assert!(metric.values.is_empty() || metric.labels.len() == 1, "{}", metric.name);
    }
    assert!(known > 0, "the search is broken");
}

#[test]
fn every_metric_is_listed_once_and_named_after_its_kind_and_unit() {
    let mut seen = BTreeSet::new();
    for metric in CATALOGUE {
        let name = metric.name;
        assert!(seen.insert(name), "{name} is there twice");
        assert_eq!(
            name.ends_with("_total"),
            metric.kind == MetricKind::Counter,
            "{name} is a {:?}",
            metric.kind
        );
        let base = name.strip_suffix("_total").unwrap_or(name);
        let unit = metric.unit.map(|unit| unit.as_str());
        assert!(unit.is_none_or(|unit| base.ends_with(&format!("_{unit}"))), "{name} is in {unit:?}");
        assert!(!metric.help.is_empty() && !metric.help.contains('|'), "{name}: {:?}", metric.help);
    }
}

#[test]
fn the_committed_metrics_page_matches_the_catalogue() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../metrics.md");
    if std::env::var_os("MUX_WRITE_METRICS").is_some() {
        std::fs::write(&path, markdown()).unwrap();
    }
    let committed = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        committed == markdown(),
        "{} differs from the catalogue; regenerate it with: MUX_WRITE_METRICS=1 cargo test -p muxd-replica catalogue",
        path.display()
    );
}
