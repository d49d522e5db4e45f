"""A certificate authority that does the work of a cert-manager CA issuer."""

from pathlib import Path

from harness.commands import Argument, run
from harness.kubectl import Kubectl, secret

KEY_USAGES = {"server auth": "serverAuth", "client auth": "clientAuth"}


class Issuer:
    def __init__(self, directory: Path) -> None:
        self._directory = directory
        directory.mkdir()
        (directory / "openssl.cnf").write_text("[req]\ndistinguished_name = name\n[name]\n")
        self._create("ca", "-days", 90, "-subj", f"/CN={directory.name}", "-addext", "basicConstraints=critical,CA:TRUE")
        self.certificate = (directory / "ca.pem").read_text()

    def issue(self, kubectl: Kubectl, days: int) -> None:
        """Writes the Secret of every Certificate in the namespace."""
        for certificate in kubectl.items("certificates.cert-manager.io"):
            spec = certificate["spec"]
            names = [f"DNS:{name}" for name in spec["dnsNames"]] + [f"IP:{ip}" for ip in spec.get("ipAddresses", [])]
            kubectl.apply(secret(spec["secretName"], self.certificate_files(days, spec["usages"], names)))

    def certificate_files(self, days: int, usages: list[str], names: list[str]) -> dict[str, bytes]:
        """Issues a certificate, and returns the contents of its Secret."""
        purposes = ",".join(KEY_USAGES[usage] for usage in usages if usage in KEY_USAGES)
        signer: list[Argument] = ["-CA", self._directory / "ca.pem", "-CAkey", self._directory / "ca.key"]
        extensions = ["-addext", f"subjectAltName={','.join(names)}", "-addext", f"extendedKeyUsage={purposes}"]
        self._create("leaf", *signer, "-days", days, "-subj", "/CN=mux", *extensions)
        files = {"tls.crt": "leaf.pem", "tls.key": "leaf.key", "ca.crt": "ca.pem"}
        return {key: (self._directory / file).read_bytes() for key, file in files.items()}

    def _create(self, name: str, *arguments: Argument) -> None:
        path = self._directory / name
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", f"{path}.key"]
        run("openssl", "req", "-x509", "-config", self._directory / "openssl.cnf", *key, "-out", f"{path}.pem", *arguments)
