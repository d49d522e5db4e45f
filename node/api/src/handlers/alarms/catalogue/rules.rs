//! Generates the Prometheus alert rules from the catalogue.

use super::{Entry, Label, Source, catalogue};

const HEAD: &str = "\
# Alert rules for the Lightning multiplexer. Each alert has a runbook in deploy/runbooks.
# Generated from node/api/src/handlers/alarms/areas by `MUX_WRITE_RULES=1 cargo test -p muxd-api catalogue`.
#
# `critical` means that payments are failing or funds are at risk now. `warning` needs a response on the same day.
# The labels `job` and `namespace` (if present) identify a cluster, so all replicas of one cluster must have the same values.
# A proxy's label `mux_cluster` names its cluster as NAMESPACE/JOB. Without it, the proxy and the replicas may both report a fault.
# The `instance` label names a replica. Rules map a `peer` id to it through mux_replica_info, and keep the id if that is missing.
# What an `isolated` replica reports about the cluster counts only if no replica has a quorum.
groups:
  - name: mux
    rules:";

pub(super) fn yaml() -> String {
    let rules: Vec<_> = catalogue().filter(|entry| !entry.summary.is_empty()).map(rule).collect();
    format!("{HEAD}{}", rules.concat())
}

fn rule(entry: &Entry) -> String {
    let mut lines =
        vec![String::new(), format!("      - alert: {}", entry.name), "        expr: |".to_owned()];
    lines.extend(expression(entry).lines().map(|line| format!("          {}", line.trim())));
    let units = [(3_600, "h"), (60, "m")];
    let (unit, name) =
        units.into_iter().find(|(unit, _)| entry.for_secs.is_multiple_of(*unit)).unwrap_or((1, "s"));
    if entry.for_secs > 0 {
        lines.push(format!("        for: {}{name}", entry.for_secs / unit));
    }
    let mut summary = entry.summary.replace("{peer}", "{{ or $labels.instance $labels.peer }}");
    summary = summary.replace("{proxy}", "{{ or $labels.instance $labels.node }}");
    for label in Label::ALL.iter().map(|label| label.name()).chain(["job", "instance"]) {
        summary = summary.replace(&format!("{{{label}}}"), &format!("{{{{ $labels.{label} }}}}"));
    }
    lines.push(format!("        labels: {{severity: {}}}", entry.severity.name()));
    lines.push(format!("        annotations:\n          summary: {summary:?}"));
    lines.push(format!("          runbook_url: {}\n", entry.runbook()));
    lines.join("\n")
}

fn expression(entry: &Entry) -> String {
    let clauses = [
        (entry.source == Source::Replicas).then(|| of_gauge(entry)),
        (!entry.query.is_empty()).then(|| entry.query.to_owned()),
    ];
    let all = clauses.into_iter().flatten().collect::<Vec<_>>().join("\nor ");
    match entry.outside_query {
        // An aggregation removes the label, because `label_replace` fails if two results differ only in it.
        Some((shared, query)) => format!(
            r#"max without ({shared}) (({query})
            or on ({shared}) label_join({all},
            "{shared}", "/", "namespace", "job"))"#
        ),
        None => all,
    }
}

fn of_gauge(entry: &Entry) -> String {
    let separator = if entry.matcher.is_empty() { "" } else { "," };
    let series = format!("mux_alarm_active{{name=\"{}\"{separator}{}", entry.name, entry.matcher);
    if entry.is_of_each_replica {
        return format!(
            "max without (name, severity, area, peer) ({series}}}\n\
             and on (job, namespace, instance, peer) mux_replica_info)"
        );
    }
    let labels: Vec<_> =
        ["job", "namespace"].into_iter().chain(entry.labels.iter().map(|one| one.name())).collect();
    let mut text = format!(
        "max by ({}) ({series},isolated=\"\"}}\n\
         or {series}}} unless on (job, namespace) mux_raft_has_quorum == 1)",
        labels.join(", ")
    );
    if entry.labels.contains(&Label::Replica) {
        text.push_str(&format!(
            "\n* on (job, namespace, peer) group_left (instance) \
             (topk by (job, namespace, peer) (1, last_over_time(mux_replica_info[1d]))\n\
             or on (job, namespace, peer) group by (job, namespace, peer) ({series}}}))"
        ));
    }
    text
}
