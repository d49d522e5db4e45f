"""The manual's steps for replacing the keys and for exporting the records."""

import json
import shutil

import pytest

from harness.commands import CommandError, run
from harness.payments import payments


def muxcli(release, *arguments):
    """Runs muxcli on the machine that has the cluster directory."""
    with release.kubectl.port_forward(f"service/{release.service}", 10009) as address:
        return run(release.namespace.settings.muxd.with_name("muxcli"), f"--rpc={address}", *arguments)


def change_cluster_directory(release, *arguments):
    muxcli(release, *arguments, "--dir", release.namespace.files)
    release.kubectl("replace", "-f", "-", stdin=release.namespace.cluster_secret())


def test_keys_are_replaced_without_a_restart_and_reach_jobs_and_a_new_volume(new_release, tmp_path):
    release, files = new_release, new_release.namespace.files
    release.install("backup.enabled=true")
    old_macaroon = shutil.copy(files / "admin.macaroon", tmp_path / "old.macaroon")
    before = release.incarnations()

    # Each `payments` block is a client that has just been given the current files.
    with payments(release):
        change_cluster_directory(release, "certificates", "renew", "--replace-keys")
    with payments(release):
        change_cluster_directory(release, "certificates", "renew", "--clients-updated")
        change_cluster_directory(release, "keys", "rotate")
    with payments(release):
        change_cluster_directory(release, "keys", "finish")
    assert release.incarnations() == before

    with payments(release):
        release.replace_volume(1)
        release.wait_healthy()
    assert release.muxcli("invoice", "list", ordinal=1)["invoices"]
    with pytest.raises(CommandError, match="before a rotation"):
        muxcli(release, f"--tls-cert={files / 'api.pem'}", f"--macaroon={old_macaroon}", "invoice", "list")
    assert release.run_backup()
    release.test()


def test_records_are_exported_from_a_pod_and_are_final_once_the_nodes_are_removed(new_release):
    release = new_release
    release.install()
    release.pay_invoice()
    export = ["exec", "mux-0", "--", "muxcli", "decommission", "export"]
    with pytest.raises(CommandError, match="exited with 1"):
        release.kubectl(*export)

    for alias in ("alice", "bob"):
        release.muxcli("front-node", "disable", alias)
    release.kubectl("exec", "mux-0", "--", "muxcli", "decommission", "check")
    with release.namespace.stopped_lnd("alice"), release.namespace.stopped_lnd("bob"):
        for alias in ("alice", "bob"):
            release.muxcli("front-node", "remove", alias)
        (record,) = map(json.loads, release.kubectl(*export).splitlines())
    assert (record["kind"], record["state"]) == ("invoice", "settled") and record["preimage"]
