"""Starts etcd, the API server, the controllers, the scheduler and CoreDNS as plain processes."""

import json
import secrets
import ssl
import subprocess
import urllib.request
from pathlib import Path
from typing import Any

from harness.commands import run, until
from harness.local.layout import API_URL, CONTROL_ADDRESS, SERVICE_RANGE

# The TTL and the cache are those of kubeadm's default Corefile.
COREFILE = """
cluster.local:53 {{
    kubernetes cluster.local {{
        kubeconfig {kubeconfig} local
        ttl 30
    }}
    cache 30
}}
.:53 {{
    template ANY ANY {{
        rcode NXDOMAIN
    }}
}}
"""


class Api:
    """A minimal API client, because polling with kubectl would use too much CPU."""

    def __init__(self, certificate: Path, token: str) -> None:
        self._context = ssl.create_default_context(cafile=certificate)
        self._headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}

    def request(self, method: str, path: str, body: object = None) -> Any:
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(API_URL + path, data, self._headers, method=method)
        with urllib.request.urlopen(request, timeout=20, context=self._context) as response:
            text = response.read()
            return json.loads(text) if response.headers.get_content_type() == "application/json" else text


def start(directory: Path, host_port: int) -> Api:
    certificate, key, kubeconfig = directory / "api.pem", directory / "api.key", directory / "kubeconfig-internal"
    run(
        *["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "30", "-subj", "/CN=kubernetes"],
        *["-addext", f"subjectAltName=IP:{CONTROL_ADDRESS},IP:127.0.0.1,IP:10.202.0.1,DNS:kubernetes.default.svc"],
        *["-keyout", str(key), "-out", str(certificate)],
    )
    token = secrets.token_hex(24)
    (directory / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    kubeconfig.write_text(_kubeconfig(API_URL, certificate, token))
    (directory / "kubeconfig").write_text(_kubeconfig(f"https://127.0.0.1:{host_port}", certificate, token))
    (directory / "kubeconfig").chmod(0o600)
    (directory / "Corefile").write_text(COREFILE.format(kubeconfig=kubeconfig))

    def spawn(program: str, *flags: str) -> None:
        with (directory / f"{program}.log").open("w") as log:
            subprocess.Popen([program, *flags], stdout=log, stderr=log)

    spawn("etcd", f"--data-dir={directory}/etcd", "--unsafe-no-fsync")
    spawn(
        "kube-apiserver",
        "--etcd-servers=http://127.0.0.1:2379",
        f"--bind-address={CONTROL_ADDRESS}",
        f"--advertise-address={CONTROL_ADDRESS}",
        f"--tls-cert-file={certificate}",
        f"--tls-private-key-file={key}",
        f"--token-auth-file={directory}/tokens.csv",
        "--authorization-mode=RBAC",
        f"--service-account-key-file={certificate}",
        f"--service-account-signing-key-file={key}",
        "--service-account-issuer=https://kubernetes.default.svc",
        f"--service-cluster-ip-range={SERVICE_RANGE}",
        "--kubelet-preferred-address-types=InternalIP",
    )
    api = Api(certificate, token)
    until("the API server is ready", lambda: api.request("GET", "/readyz"), 180)
    common = [f"--kubeconfig={kubeconfig}", "--leader-elect=false", "--secure-port=0"]
    spawn("kube-scheduler", *common)
    spawn(
        "kube-controller-manager",
        *common,
        f"--service-account-private-key-file={key}",
        f"--root-ca-file={certificate}",
        f"--flex-volume-plugin-dir={directory}/volume-plugins",
    )
    spawn("coredns", "-conf", f"{directory}/Corefile")
    return api


def _kubeconfig(server: str, certificate: Path, token: str) -> str:
    return json.dumps(
        {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "local", "cluster": {"server": server, "certificate-authority": str(certificate)}}],
            "users": [{"name": "admin", "user": {"token": token}}],
            "contexts": [{"name": "local", "context": {"cluster": "local", "user": "admin"}}],
            "current-context": "local",
        }
    )
