"""A release in a namespace that denies all egress by default."""

from harness.commands import until
from harness.kubectl import is_ready
from harness.local.egress import enforced_egress

# It spares the pods that stand for the world outside: the LND nodes and the payers.
DENY_EGRESS = {
    "apiVersion": "networking.k8s.io/v1",
    "kind": "NetworkPolicy",
    "metadata": {"name": "deny-egress"},
    "spec": {"podSelector": {"matchLabels": {"app.kubernetes.io/name": "mux"}}, "policyTypes": ["Egress"]},
}


def test_jobs_work_and_an_upgrade_needs_a_check_or_an_outage(local_cluster, new_release):
    release = new_release
    release.kubectl.apply(DENY_EGRESS)
    with enforced_egress(local_cluster):
        release.install("backup.enabled=true")
        release.test()
        assert release.run_backup()

        image = release.other_image()
        with release.pending_replica("mux-0"):
            assert "cannot be spared" in release.refused_upgrade(image)
            # Without their policy, the hooks reach nothing.
            refusal = release.refused_upgrade(image, "networkPolicy.enabled=false")
            assert "cannot check" in refusal and "rollout.allowWithoutSpare=true" in refusal

            with release.pending_replica("mux-1"):
                until("mux-2 is not ready", lambda: not is_ready(release.pods()["mux-2"]))
                # The hook cannot reach the Kubernetes API, so it relies on the report of mux-2.
                release.upgrade(once=["networkPolicy.kubernetesApiPorts={1}"], wait=False)
                with release.pending_replica("mux-2"):
                    release.upgrade(wait=False)
        release.wait_healthy()
        release.pay_invoice()
