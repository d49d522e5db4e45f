"""A release with every optional protection."""

import json
import shutil

import pytest

from harness.commands import CommandError, run
from harness.issuer import Issuer
from harness.kubectl import secret
from harness.reporting import skip_missing
from harness.restoring import restore


def seed_command_values(image):
    """Values that read the seed with a program from another image, as a client for Vault would."""
    tools = {"name": "tools", "mountPath": "/tools"}
    restricted = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
    copy = {"name": "tools", "image": image, "command": ["cp", "/bin/busybox", "/tools/cat"], "securityContext": restricted}
    return {
        "extraInitContainers": [{**copy, "volumeMounts": [tools]}],
        "extraVolumes": [{"name": "tools", "emptyDir": {}}, {"name": "vault", "secret": {"secretName": "vault"}}],
        "extraVolumeMounts": [tools, {"name": "vault", "mountPath": "/vault"}],
    }


def test_protections_apply_to_hooks_backups_and_the_restore(new_release, tmp_path):
    if not shutil.which("age-keygen"):
        skip_missing("not found: age-keygen")
    release, namespace, kubectl = new_release, new_release.namespace, new_release.kubectl
    release.install()
    run("age-keygen", "-o", tmp_path / "identity.txt")
    kubectl.apply(
        secret("operator", {"operator.macaroon": bytes.fromhex(release.muxcli("bakemacaroon", "admin")["macaroon"])}),
        secret("clients", Issuer(tmp_path / "clients").certificate_files(30, ["client auth"], ["DNS:operator"])),
        secret("vault", {"seed": (namespace.files / "seed").read_bytes()}),
        secret("identity", {"identity.txt": (tmp_path / "identity.txt").read_bytes()}),
    )
    release.values |= seed_command_values(namespace.settings.images.tools)
    release.values["security"] = {"operatorSecret": "operator", "clientCertificateSecret": "clients"}
    security = {"admin_token": False, "revoked_root_keys": [0], "seed_command": ["/tools/cat", "/vault/seed"]}
    release.values["config"] = {"security": security}
    release.values["backup"] |= {"enabled": True, "recipients": [run("age-keygen", "-y", tmp_path / "identity.txt").strip()]}
    release.upgrade()

    kubectl("patch", "secret", "mux-cluster", "--type=json", "--patch", json.dumps([{"op": "remove", "path": "/data/seed"}]))
    kubectl("delete", "pod", "mux-0")
    release.upgrade()
    release.test()
    release.pay_invoice()
    with pytest.raises(CommandError, match="admin token"):
        release.muxcli("--macaroon=/etc/mux/cluster/admin.macaroon", "status")
    with pytest.raises(CommandError, match=r"client_ca|certificate"):
        release.muxcli("--tls-client-cert=/etc/mux/cluster/api.pem", "--tls-client-key=/etc/mux/cluster/api.key", "status")
    assert '"reason":"revoked"' in kubectl("logs", "mux-0")

    assert release.run_backup()
    claim = "backup.persistence.existingClaim=mux-backups"
    restore(release, release.invoice_hashes(), claim, source=["restore.identitySecret=identity"])
