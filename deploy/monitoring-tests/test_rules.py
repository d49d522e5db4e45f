"""Evaluates the alert rules with promtool, for outages and for two clusters in one Prometheus."""

import re
import subprocess
from typing import NamedTuple

import pytest
import yaml

from chartlib.monitoring import RULES, alerts
from chartlib.rendering import CHART, find, render

# Longer than every rule waits.
MINUTES = 75 * 60
ALL = {rule["alert"] for rule in alerts()}
# Each series of a proxy, with its value during a fault.
PROXY_FAULTS = {
    "MuxProxyAway": {"mux_proxy_seat_held": 0},
    "MuxProxyNoStandby": {"mux_proxy_seat_held": 1, "mux_proxy_standbys": 0},
    "MuxFirewallDegraded": {"mux_firewall_degraded": 1},
    "MuxJournalFailing": {"mux_proxy_journal_failing": 1},
    "MuxJournalVolatile": {"mux_proxy_journal_volatile": 1},
    "MuxJournalNeedsBackup": {"mux_proxy_journal_needs_backup": 1},
    "MuxJournalGap": {"mux_proxy_journal_gaps": 1},
}


def selector(**labels):
    return "{" + ",".join(f'{name}="{value}"' for name, value in labels.items()) + "}"


def series(metric, value, minutes=MINUTES, **labels):
    labels = {name: text for name, text in labels.items() if text}
    return {"series": metric + selector(**labels), "values": f"{value}x{minutes}"}


class Cluster(NamedTuple):
    job: str
    namespace: str = ""
    labels_proxies: bool = True

    def replica(self, metric, value, **labels):
        return series(metric, value, job=self.job, namespace=self.namespace, instance="replica", **labels)

    def proxy(self, instance, metric, value, **labels):
        labels["mux_cluster"] = f"{self.namespace}/{self.job}" if self.labels_proxies else ""
        return series(metric, value, job=f"{self.job}-proxies", namespace=self.namespace, instance=instance, **labels)

    def healthy(self):
        names = ("mux_ready", "mux_raft_has_quorum", "mux_alarm_checks_total")
        return [self.replica("mux_replica_info", 1, peer="1"), *(self.replica(name, 1) for name in names)]

    def replica_faults(self):
        """Fires every alert except MuxFirewallRejects."""
        labels = {"severity": "critical", "node": "alice", "peer": "1", "cause": "undelivered"}
        return [
            *(self.replica("mux_alarm_active", 1, name=name, **labels) for name in ALL),
            self.replica("mux_build_info", 1, version="0.10.0"),
            self.replica("mux_grpc_server_handled_total", "0+1", code="Internal"),
            self.replica("mux_raft_elections_total", "0+1"),
        ]

    def proxy_faults(self):
        return [
            *(self.proxy(alert, *sample) for alert, samples in PROXY_FAULTS.items() for sample in samples.items()),
            self.proxy("firewall", "mux_firewall_forwards_total", "0+10"),
            self.proxy("firewall", "mux_firewall_limited_total", "0+10", action="rejected"),
        ]

    def backup_fault(self):
        return [series("kube_cronjob_created", 0, namespace=self.namespace, cronjob=f"{self.job}-mux-backup")]

    def maintenance(self):
        return [self.replica("mux_alarm_active", 1, name="MuxNodeInMaintenance", node="alice", cause="behind_proxy")]


def firing(expected, minute=MINUTES, **labels):
    return {
        "expr": f"group by (alertname) (ALERTS{selector(alertstate='firing', **labels)})",
        "eval_time": f"{minute}m",
        "exp_samples": [{"labels": selector(alertname=name), "value": 1} for name in expected],
    }


@pytest.fixture
def evaluate(tmp_path):
    def run(inputs, *expectations, rules=RULES):
        # Frequent evaluations would make a test of several days slow.
        step = "3h" if expectations[0]["eval_time"] == f"{MINUTES}m" else "2m"
        test = {"interval": "1m", "input_series": inputs, "promql_expr_test": list(expectations)}
        file = tmp_path / "test.yaml"
        file.write_text(yaml.safe_dump({"rule_files": [str(rules)], "evaluation_interval": step, "tests": [test]}))
        subprocess.run(["promtool", "test", "rules", file], check=True)

    return run


two_clusters = pytest.mark.parametrize(
    ("production", "staging"),
    [
        (Cluster("mux", "production"), Cluster("mux", "staging")),
        (Cluster("mux", "pay"), Cluster("staging", "pay")),
        (Cluster("mux", labels_proxies=False), Cluster("staging", labels_proxies=False)),
    ],
    ids=["two namespaces", "one namespace", "no labels"],
)


@two_clusters
def test_no_alert_of_the_replicas_is_hidden_by_another_cluster(evaluate, production, staging):
    others = staging.healthy() + staging.replica_faults() + staging.proxy_faults() + staging.backup_fault()
    evaluate(
        production.healthy() + production.replica_faults() + others,
        firing(ALL - {"MuxFirewallRejects"}, job=production.job, namespace=production.namespace),
    )


@two_clusters
def test_no_alert_of_a_proxy_is_hidden_by_another_cluster(evaluate, production, staging):
    others = staging.healthy() + staging.replica_faults() + staging.maintenance()
    evaluate(
        production.healthy() + production.proxy_faults() + others,
        firing({*PROXY_FAULTS, "MuxFirewallRejects"}, job="mux-proxies", namespace=production.namespace),
        firing([], job=production.job, namespace=production.namespace),
    )


@two_clusters
def test_another_cluster_hides_no_waiting_lnd_and_no_critical_finding(evaluate, production, staging):
    finding = {"name": "MuxMoneyAtStake", "severity": "critical"}
    inputs = [
        production.proxy("lnd", "mux_proxy_seat_held", 0),
        production.proxy("lnd", "mux_proxy_lnd_waiting", 1),
        production.replica("mux_alarm_active", 1, alarm="in_doubt", **finding),
        staging.proxy("lnd", "mux_proxy_seat_held", 1),
        staging.replica("mux_alarm_active", 1, alarm="rescue", **finding),
    ]
    evaluate(
        production.healthy() + staging.healthy() + inputs,
        firing(["MuxProxyAway"], 20, job="mux-proxies", namespace=production.namespace),
        firing(["MuxCriticalFinding"], 20, job=production.job, namespace=production.namespace),
    )


def test_a_cluster_excuses_its_own_proxy_and_does_not_repeat_its_alerts(evaluate):
    one, other = Cluster("shop", "production"), Cluster("shop", "staging")
    evaluate(
        [
            *(one.healthy() + one.replica_faults() + one.proxy_faults() + one.backup_fault()),
            *(other.healthy() + other.maintenance()),
            other.proxy("lnd", "mux_proxy_seat_held", 0),
        ],
        firing(ALL - {*PROXY_FAULTS, "MuxFirewallRejects", "MuxBackupOld"}, job=one.job, namespace=one.namespace),
        firing([], namespace=other.namespace),
    )


def rendered(cluster):
    values = yaml.safe_load((CHART / "ci/three.yaml").read_text())
    values |= {"monitoring": {"podMonitor": True}, "clnProxy": {"enabled": True}, "lndProxy": {"enabled": True}}
    return render(values, cluster.job, cluster.namespace)[0]


def scraped(cluster, annotations):
    """Returns the labels that a release's PodMonitor gives to a proxy, or None if it drops the pod."""
    labels = {"namespace": "pay", "__meta_kubernetes_pod_name": "lnd-0"}
    labels |= {"__meta_kubernetes_pod_annotation_" + re.sub(r"\W", "_", name): text for name, text in annotations.items()}
    (endpoint,) = find(rendered(cluster), "PodMonitor", f"{cluster.job}-mux-proxies")["spec"]["podMetricsEndpoints"]
    for rule in endpoint["relabelings"]:
        source = ";".join(labels.get(name, "") for name in rule.get("sourceLabels", []))
        if rule.get("action") != "keep":
            labels[rule["targetLabel"]] = rule.get("replacement", source)
        elif not re.fullmatch(rule["regex"], source):
            return None
    return {name: text for name, text in labels.items() if text and not name.startswith("__")}


@pytest.mark.parametrize("patch", ["lnd-proxy", "cln-proxy", None], ids=["LND", "Core Lightning", "no annotations"])
def test_a_release_does_not_claim_the_proxy_of_another(evaluate, patch):
    production, staging = Cluster("shop", "pay"), Cluster("staging", "pay")
    annotations = {}
    if patch:
        text = find(rendered(staging), "ConfigMap", f"staging-mux-{patch}")["data"]["patch.yaml"]
        annotations = yaml.safe_load(text)["spec"]["template"]["metadata"]["annotations"]
    targets = [labels for cluster in (production, staging) if (labels := scraped(cluster, annotations))]
    assert [labels.get("mux_cluster") for labels in targets] == (["pay/staging"] if patch else [None, None])
    inputs = [series("mux_proxy_journal_failing", 1, **labels) for labels in targets]
    inputs.append(production.replica("mux_alarm_active", 1, name="MuxJournalFailing", node="external"))
    evaluate(
        production.healthy() + staging.healthy() + inputs,
        firing(["MuxJournalFailing"], 20, job="staging-proxies"),
        firing(["MuxJournalFailing"], 20, job="shop", node="external"),
    )


def test_a_proxy_that_is_scraped_for_two_clusters_still_alerts(evaluate):
    one = Cluster("mux", "pay")
    again = [sample | {"series": sample["series"].replace("pay/mux", "staging/mux")} for sample in one.proxy_faults()]
    evaluate(one.healthy() + one.proxy_faults() + again, firing({*PROXY_FAULTS, "MuxFirewallRejects"}, job="mux-proxies"))


def test_every_clause_keeps_the_clusters_apart():
    found = {
        (rule["alert"], labels)
        for rule in alerts()
        for labels in re.findall(r"\b(?:on|by) \(([^)]*)\)", rule["expr"])
        if not labels.startswith(("job, namespace", "mux_cluster", "namespace, cronjob"))
    }
    # These ask whether there is any cluster, and whether there are several.
    assert found == {("MuxNoQuorum", ""), ("MuxProxyAway", "")}


def outage(**labels):
    return [firing(["MuxNoQuorum"], minute, **labels) for minute in (20, 60, 70, 80, 150)]


@pytest.mark.parametrize(("job", "was_scraped"), [("shop", True), ("mux", False)])
def test_an_outage_alerts_while_the_targets_are_down(evaluate, job, was_scraped):
    inputs = [series("up", 0, job=job), series("up", 0, job="database"), *Cluster("other").healthy()]
    inputs += [series("mux_raft_has_quorum", 1, 5, job=job)] * was_scraped
    evaluate(inputs, *outage(job=job), firing([], job="other"), firing([], job="database"))


def test_a_prometheus_without_any_replica_alerts(evaluate):
    evaluate([], *outage())


def test_a_retired_cluster_stops_alerting(evaluate):
    inputs = [series(metric, 1, 5, job="shop") for metric in ("up", "mux_raft_has_quorum")]
    evaluate(inputs + Cluster("other").healthy(), firing(["MuxNoQuorum"], 60), firing([], 80))


def test_the_chart_alerts_for_its_own_cluster_without_any_target(evaluate, tmp_path):
    values = yaml.safe_load((CHART / "ci/three.yaml").read_text()) | {"monitoring": {"rules": True}}
    rules = tmp_path / "rules.yaml"
    rules.write_text(yaml.safe_dump(find(render(values, "shop", "pay")[0], "PrometheusRule")["spec"]))
    others = Cluster("shop", "staging").healthy() + Cluster("other", "pay").healthy()
    evaluate(others, *outage(job="shop", namespace="pay"), rules=rules)
    for labels in ({"job": "shop"}, {"job": "pods", "pod": "shop-mux-0"}):
        evaluate([*others, series("mux_raft_has_quorum", 1, namespace="pay", **labels)], firing([], 20), rules=rules)
