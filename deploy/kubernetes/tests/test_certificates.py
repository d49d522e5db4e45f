"""Certificates from cert-manager, whose work the test does itself."""

import secrets
import time

from harness.commands import until
from harness.issuer import Issuer
from harness.payments import payments

DAY = 86400


def trust(release, *issuers):
    bundle = "".join(issuer.certificate for issuer in issuers)
    release.kubectl.apply({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "cas"}, "data": {"ca.crt": bundle}})


def wait_for_replicas(release, description, condition):
    """Waits until the metrics of every replica satisfy `condition(pod, metrics)`."""
    pods = list(release.pods())
    # Changing a pod makes the kubelet refresh its volumes, which otherwise takes up to a minute.
    release.kubectl("annotate", "--overwrite", "pods", *pods, f"refresh={secrets.token_hex(4)}")
    for pod in pods:
        until(f"{pod} {description}", lambda pod=pod: condition(pod, release.namespace.metrics(pod)), 180, 2)


def change_trust(release, *issuers):
    before = {pod: release.namespace.metrics(pod)["mux_reloads_total"] for pod in release.pods()}
    trust(release, *issuers)
    wait_for_replicas(release, "has reloaded the CAs", lambda pod, metrics: metrics["mux_reloads_total"] > before[pod])


def days_until_first_expiry(metrics):
    return (min(value for name, value in metrics.items() if name.startswith("mux_certificate_expiry")) - time.time()) / DAY


def test_ca_rotation(local_cluster, new_release, tmp_path):
    release = new_release
    old, new = Issuer(tmp_path / "old"), Issuer(tmp_path / "new")
    # The shop trusts both CAs, and expects the name localhost.
    (release.namespace.files / "api.pem").write_text(old.certificate + new.certificate)
    release.values["certManager"] = {"enabled": True, "issuerRef": {"name": "mux"}, "authorities": "cas"}
    release.values["certManager"]["dnsNames"] = ["localhost"]
    trust(release, old)
    release.install(wait=False)
    old.issue(release.kubectl, days=20)
    release.wait_healthy()
    release.test()

    before = release.incarnations()
    with payments(release):
        change_trust(release, old, new)
        new.issue(release.kubectl, days=60)
        wait_for_replicas(release, "uses the new certificates", lambda _, metrics: days_until_first_expiry(metrics) > 30)
        change_trust(release, new)
        assert release.incarnations() == before
        # Only new connections show that the replicas accept each other's new certificates.
        release.kubectl("delete", "pod", "mux-2")
        release.wait_healthy()
    release.test()
