"""Schemathesis, from PyPI, calls REST with whatever its OpenAPI description allows, and with what it does not allow.

No answer may take ten seconds, and none may be an error of the server but those that LND itself gives. It has the invoice
macaroon, and a cluster on loopback to itself, which nobody starts again.
"""

import os
import subprocess
import sys
from pathlib import Path

from cluster import Cluster, step
from rest import Lnd

# By default, the number of calls is fixed instead of their time, so that a busy machine checks as much as a quiet one.
SECONDS = os.environ.get("FUZZ_SECONDS")
LIMIT = ["--max-time", SECONDS] if SECONDS else ["--phases", "fuzzing", "--max-examples", "5"]
SEED = 20


def main():
    cluster = Cluster()
    replica = cluster.replicas[0]
    step(f"calls to {replica['rest']} with {' '.join(LIMIT)}, seed {SEED}")
    command = [sys.executable, "-m", "schemathesis.cli", "run", f"{replica['rest']}/openapi.json", "--url", replica["rest"]]
    command += ["--tls-verify", cluster.certificate, "--max-redirects", "0", "--request-timeout", "10"]
    command += ["--header", f"Grpc-Metadata-Macaroon: {cluster.macaroon_hex('invoice')}"]
    # Streams have no end; rest.py reads them.
    command += ["--exclude-path-regex", "/subscribe|/register/blocks|/v2/router/payments"]
    command += ["--checks", "OnlyErrorsOfLnd", *LIMIT, "--seed", str(SEED)]
    command += ["--generation-database", "none", "--no-color", "--warnings", "off"]
    hooks = {"SCHEMATHESIS_HOOKS": "errors_of_lnd", "PYTHONPATH": f"{Path(__file__).parent}:{os.environ['PYTHONPATH']}"}
    # Where it leaves what `schemathesis replay` needs. After a failure that is kept.
    subprocess.run(command, env=os.environ | hooks, cwd=Path(cluster.certificate).parent, check=True)

    step("the replicas are still there, and are paid")
    for at in range(len(cluster.replicas)):
        cluster.pay(Lnd(cluster, at, "invoice").call("/v1/invoices", {"value": 21})["payment_request"])


main()
