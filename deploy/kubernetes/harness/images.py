"""Builds the container images for the tests as archives, without a container engine or a registry."""

import hashlib
import json
import platform
import shutil
import tarfile
import tempfile
from dataclasses import dataclass
from pathlib import Path

from harness.commands import MissingPrerequisiteError, require, run

DEPLOY = Path(__file__).resolve().parents[2]
LOCAL_IMAGE = "localhost/mux:test"
PAUSE_IMAGE = "localhost/pause:test"
MUXD = ["/usr/local/bin/muxd"]


@dataclass(frozen=True)
class Images:
    """The names of the test images, which are all derived from the name of the image under test."""

    current: str

    @property
    def next(self) -> str:
        """The same muxd under another tag, as the target of upgrades."""
        return f"{self.current}-next"

    @property
    def previous(self) -> str:
        """The muxd of the previous release."""
        return f"{self.current}-previous"

    @property
    def tools(self) -> str:
        """Contains `demo`, restic and BusyBox."""
        return f"{self.current}-tools"


def image_values(image: str) -> dict[str, str]:
    """Converts an image name to the chart's `image` values."""
    repository, _, tag = image.rpartition(":")
    return {"repository": repository, "tag": tag}


def build(images: Images, programs: Path, previous_muxd: Path | None, output: Path) -> list[Path]:
    """Writes the archives into `output`, in the format of `docker save`."""
    require("strip", "busybox", "restic", str(programs / "muxd"), str(programs / "demo"))
    output.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="mux-images-") as scratch:
        current, tools = Path(scratch) / "current", Path(scratch) / "tools"
        run(DEPLOY / "image/lay-out", programs, current)
        run(DEPLOY / "image/lay-out", programs, tools, "demo")
        _add_busybox(tools)
        shutil.copy(shutil.which("restic") or "restic", tools / "usr/local/bin")
        archives = [
            _archive(current, [images.current, images.next], MUXD, output / "mux.tar"),
            _archive(tools, [images.tools], [], output / "tools.tar"),
        ]
        if previous_muxd:
            previous = Path(scratch) / "previous"
            run(DEPLOY / "image/lay-out", previous_muxd.parent, previous)
            archives.append(_archive(previous, [images.previous], MUXD, output / "previous.tar"))
        return archives


def build_pause(output: Path) -> Path:
    """Builds the image that holds the namespaces of each pod."""
    with tempfile.TemporaryDirectory(prefix="mux-images-") as scratch:
        root = Path(scratch) / "pause"
        _add_busybox(root)
        return _archive(root, [PAUSE_IMAGE], ["/bin/sleep", "2147483647"], output / "pause.tar")


def _add_busybox(root: Path) -> None:
    busybox = Path(shutil.which("busybox") or "busybox")
    if b"/ld-linux" in busybox.read_bytes()[:4096]:
        raise MissingPrerequisiteError(f"{busybox} is linked dynamically: install busybox-static")
    (root / "bin").mkdir(parents=True)
    shutil.copy(busybox, root / "bin/busybox")
    for applet in set(run(busybox, "--list").split()) - {"busybox"}:
        (root / "bin" / applet).symlink_to("busybox")


def _normalize(member: tarfile.TarInfo) -> tarfile.TarInfo:
    """Makes the layer reproducible, and readable regardless of the umask."""
    member.uid = member.gid = member.mtime = 0
    member.mode = 0o755
    return member


def _archive(root: Path, names: list[str], entrypoint: list[str], path: Path) -> Path:
    parts = root.with_suffix(".parts")
    parts.mkdir()
    with tarfile.open(parts / "layer.tar", "w") as layer:
        for child in sorted(root.iterdir()):
            layer.add(child, child.name, filter=_normalize)
    with (parts / "layer.tar").open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    config = {
        "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()],
        "os": "linux",
        "config": {"User": "65532:65532", "Env": ["PATH=/usr/local/bin:/bin"], "Entrypoint": entrypoint},
        "rootfs": {"type": "layers", "diff_ids": [f"sha256:{digest}"]},
    }
    (parts / "config.json").write_text(json.dumps(config))
    (parts / "manifest.json").write_text(json.dumps([{"Config": "config.json", "RepoTags": names, "Layers": ["layer.tar"]}]))
    with tarfile.open(path, "w") as archive:
        for part in parts.iterdir():
            archive.add(part, part.name)
    return path
