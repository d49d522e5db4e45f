"""Carries out docs/connect-your-application.md as it is written, in one shell, in the directory of the cluster's files.

What a shell cannot know stands in a comment before its block: `<!-- manual: into FILE -->`, `<!-- manual: WHY NOT -->`.
"""

import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

from cluster import Cluster, step

PAGE = Path(__file__).resolve().parent.parent.parent / "docs" / "connect-your-application.md"
BLOCK = re.compile(r"(?:<!-- manual: (?P<comment>[^\n]*) -->\n)?```(?P<kind>\w+)\n(?P<text>.*?)```\n", re.DOTALL)
# Ends a command that goes on until Ctrl-C.
WATCHED = "export -f call; timeout 2 bash -c {} || [ $? = 124 ]"


def main():
    cluster = Cluster()
    files = Path(cluster.certificate).parent
    script = ["set -e"]
    for block in BLOCK.finditer(PAGE.read_text()):
        comment, text = block["comment"] or "", block["text"]
        if comment.startswith("into "):
            (files / comment.removeprefix("into ")).write_text(text)
        elif comment:
            step(f"not again: {text.strip()}")
        elif "lncli " in text and not shutil.which("lncli"):
            step("NOT RUN: there is no lncli on the PATH")
        else:
            script += commands(text)
    text = "\n".join(script).replace("localhost:10009", cluster.replicas[0]["grpc"].replace("127.0.0.1", "localhost"))
    # `run` has just installed the same packages.
    environment = os.environ | {"npm_config_prefer_offline": "true", "npm_config_audit": "false"}
    subprocess.run(["bash", "-c", text], cwd=files, env=environment, check=True)
    renew(cluster, files)


def renew(cluster, files):
    """Clients keep connecting with the file that they were given before a renewal."""
    installed, address = files / "installed.pem", cluster.replicas[0]["grpc"]
    shutil.copy(cluster.certificate, installed)
    raft = Path(cluster.certificate).parent / "replica-1" / "raft.pem"
    former = raft.read_bytes()
    cluster.renew_certificates()
    assert raft.read_bytes() != former, "the certificate was not renewed"
    clients = [
        ["curl", "-sS", "--fail", "--cacert", installed, f"https://{address}/v1/state"],
        ["lncli", f"--rpcserver={address}", f"--tlscertpath={installed}", f"--macaroonpath={cluster.macaroon('admin')}", "getinfo"],
    ]
    for command in clients:
        if shutil.which(command[0]):
            step(f"{command[0]} after a renewal")
            subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
        else:
            step(f"NOT RUN: there is no {command[0]} on the PATH")


def commands(text):
    """Each command, after it is shown."""
    for line in text.replace("\\\n", "").splitlines():
        assert line.startswith("$ "), f"{PAGE}: no command: {line}"
        command = line.removeprefix("$ ")
        yield f"printf '  %s\\n' {shlex.quote(line)}"
        yield WATCHED.format(shlex.quote(command)) if command.endswith("# until Ctrl-C") else command


main()
