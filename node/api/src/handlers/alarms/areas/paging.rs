//! Makes sure that every critical finding fires a critical alert.

use super::*;

entries! {
    // A released alert keeps its severity and its causes. The wait covers a restore that completes by itself. This rule
    // comes last, so that it sees the other alerts of the same evaluation. MuxProxyAway may have the proxy's labels.
    CRITICAL_FINDING = Entry::critical("MuxCriticalFinding", &[Area::Replicas], "Run `muxcli status`, and follow the remedy of the critical finding.")
        .source(Source::Prometheus)
        .alert(5 * MINUTE, &[], "{job}: {{ $labels.name }} has a critical cause; muxcli status gives the remedy")
        .query(
            r#"max by (job, namespace, name) (mux_alarm_active{severity="critical",isolated="",name!="MuxProxyAway"})
            unless on (job, namespace, name) label_replace(group by (job, namespace, alertname) (ALERTS{severity="critical"}), "name", "$1", "alertname", "(.+)")"#,
        );
}
