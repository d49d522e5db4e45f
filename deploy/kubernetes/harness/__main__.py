"""Manages a local cluster that outlives test runs, and builds the test images for other clusters."""

import argparse
import signal
import sys
from pathlib import Path

from harness import images
from harness.commands import MissingPrerequisiteError
from harness.local.cluster import LocalCluster


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python3 -m harness", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    for name, description in {
        "up": "start a cluster in the new directory DIR, and load the images",
        "load-images": "rebuild the images and load them into the cluster in DIR",
        "down": "stop the cluster in DIR and delete the directory",
        "build-images": "write the image archives into DIR",
    }.items():
        command = commands.add_parser(name, help=description, description=description)
        command.add_argument("directory", type=Path, metavar="DIR")
        if name != "down":
            command.add_argument("--programs", type=Path, required=True, metavar="DIR", help="directory with muxd and demo")
            command.add_argument("--previous-muxd", type=Path, metavar="FILE", help="muxd of version 0.10.0")
            command.add_argument("--image", default=images.LOCAL_IMAGE, metavar="REPOSITORY:TAG", help="name of the image")
    return parser.parse_args()


def main() -> None:
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    arguments = parse_arguments()
    cluster = LocalCluster(arguments.directory.resolve())
    if arguments.command == "down":
        cluster.stop()
        return
    sources = images.Images(arguments.image), arguments.programs, arguments.previous_muxd
    if arguments.command == "build-images":
        print(*images.build(*sources, arguments.directory), sep="\n")
    elif arguments.command == "load-images":
        cluster.load_images(*sources)
    else:
        cluster.start(*sources, detach=True)
        print(f"export KUBECONFIG={cluster.kubeconfig}")


if __name__ == "__main__":
    try:
        main()
    except MissingPrerequisiteError as error:
        print(f"missing prerequisite: {error}", file=sys.stderr)
        sys.exit(3)
