"""Installing the chart, and the properties of a new release."""

import json
import shutil
import time

import pytest

from harness.commands import CommandError, until
from harness.payments import payments
from harness.reporting import skip_missing
from harness.watch import watch


def test_first_payment(release):
    release.pay_invoice()
    with payments(release):
        release.test()


def test_replicas_have_no_privileges(release):
    # The image has no shell, so an ephemeral container reads the kernel's view of muxd.
    image = release.namespace.settings.images.tools
    flags = [f"--image={image}", "--container=inspect", "--target=muxd", "--profile=restricted"]
    release.kubectl("debug", "mux-0", *flags, "--", "sh", "-c", "cat /proc/1/status /proc/1/mounts; echo END")

    def output():
        text = release.kubectl("logs", "mux-0", "--container=inspect")
        return "END" in text and text.splitlines()

    lines = until("the ephemeral container has finished", output)
    status = dict(line.split(":\t", 1) for line in lines if ":\t" in line)
    expected = {"Name": "muxd", "CapEff": "0" * 16, "CapBnd": "0" * 16, "NoNewPrivs": "1", "Seccomp": "2"}
    assert {key: status[key] for key in expected} == expected
    assert "0" not in status["Uid"].split()
    root_options = next(fields[3] for fields in map(str.split, lines) if fields[1:2] == ["/"])
    assert "ro" in root_options.split(",")


def test_idle_replicas_stay_within_their_resource_requests(release, record_property):
    def sample():
        return {pod: (release.namespace.metrics(pod), time.monotonic()) for pod in release.pods()}

    before = sample()
    time.sleep(10)
    after = sample()
    cpu = "process_cpu_seconds_total"
    cores = max((after[pod][0][cpu] - metrics[cpu]) / (after[pod][1] - at) for pod, (metrics, at) in before.items())
    megabytes = max(metrics["process_resident_memory_bytes"] for metrics, _ in after.values()) / 1e6
    record_property("idle replica", f"{cores:.1%} of a core, {megabytes:.0f} MB")
    assert cores < 0.25
    assert megabytes < 512


def test_install_with_the_values_of_the_readme(new_release):
    if "podmonitors" not in new_release.kubectl("api-resources", "--api-group=monitoring.coreos.com"):
        skip_missing("the cluster lacks the CRDs of the Prometheus Operator")
    monitoring = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "monitoring"}}}
    new_release.values["backup"]["enabled"] = True
    new_release.values["monitoring"] = {"podMonitor": True, "rules": True, "dashboards": True}
    new_release.values["networkPolicy"] = {"metricsFrom": [monitoring]}
    new_release.values["console"] = {"ingress": {"enabled": True, "host": "mux.example", "className": "nginx"}}
    new_release.install()
    new_release.test()
    new_release.pay_invoice()

    paths = new_release.kubectl.get("ingress", "mux-console")["spec"]["rules"][0]["http"]["paths"]
    assert {path["backend"]["service"]["name"] for path in paths} == {"mux-console"}
    [endpoints] = new_release.kubectl.items("endpointslices", "kubernetes.io/service-name=mux-console")
    assert (len(endpoints["endpoints"]), endpoints["ports"][0]["port"]) == (3, 10009)
    assert new_release.muxcli("console", "--url", "mux.example")["link"].startswith("https://mux.example/console/#login=")


def test_a_new_cluster_starts_in_one_zone_only_on_request(new_release):
    release = new_release
    release.values["scheduling"] = {"nodeSelector": {"topology.kubernetes.io/zone": "zone-a"}, "hostAntiAffinity": False}
    release.install(wait=False)
    until("the replicas wait for zones", lambda: "zoneSpread=ScheduleAnyway" in release.kubectl("logs", "mux-2"))
    assert "replica started" not in release.kubectl("logs", "mux-0")
    release.helm("uninstall", release.name, "--wait")
    release.install("scheduling.zoneSpread=ScheduleAnyway")
    release.pay_invoice()


def test_hooks_backups_and_tests_respect_quotas_and_scheduling(new_release):
    release = new_release
    release.kubectl("create", "quota", "compute", "--hard=requests.cpu=8,requests.memory=16Gi,limits.memory=32Gi")
    until("the quota is active", lambda: release.kubectl.get("quota", "compute")["status"].get("hard"))
    selector, toleration = {"kubernetes.io/os": "linux"}, {"key": "payments", "operator": "Exists"}
    release.values["scheduling"] = {"nodeSelector": selector, "tolerations": [toleration]}
    with watch(release.kubectl, "pods") as events:
        release.install("backup.enabled=true")
        with payments(release):
            release.upgrade()
            assert release.run_backup()
            release.test()
    pods = {event["object"]["metadata"]["name"]: event["object"]["spec"] for _, event in events}
    for prefix in ("mux-0", "mux-members", "mux-backup", "mux-test"):
        assert any(name.startswith(prefix) for name in pods), f"no pod {prefix} was created"
    for name, spec in pods.items():
        if name.startswith("mux-"):
            assert spec.get("nodeSelector") == selector, name
            assert toleration in spec["tolerations"], name


def test_subchart_under_the_restricted_pod_security_level(new_release, tmp_path):
    release = new_release
    with pytest.raises(CommandError, match="violates PodSecurity"):
        release.kubectl("run", "unrestricted", "--image=none", "--dry-run=server")
    shutil.copytree(release.chart, tmp_path / "charts/mux")
    parent = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": [{"name": "mux", "version": "*"}]}
    parent["dependencies"][0]["condition"] = "mux.enabled"
    (tmp_path / "Chart.yaml").write_text(json.dumps(parent))
    release.chart, release.values = tmp_path, {"global": {"team": "payments"}, "mux": {**release.values, "enabled": True}}
    release.install()
    with payments(release):
        release.upgrade()
        release.test()
