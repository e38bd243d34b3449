"""The command line of `scripts/dist`."""

import argparse
import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

from scripts.distribution.debian_package import build_package
from scripts.distribution.wheel import ARCHITECTURES, ROOT, build_wheel


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="scripts/dist", description="Build the wheel and the Debian packages."
    )
    parser.add_argument(
        "--arch",
        action="append",
        choices=ARCHITECTURES,
        help="build only for this architecture",
    )
    parser.add_argument("--output", type=Path, default=ROOT / "dist", metavar="DIR")
    parser.add_argument("--compression", choices=("xz", "zstd", "none"), default="zstd")
    arguments = parser.parse_args()
    if not (shutil.which("dpkg-deb") and shutil.which("apt-get")):
        sys.exit("dist: this needs dpkg-deb and apt-get, as on Debian and Ubuntu")
    os.umask(0o022)
    try:
        wheel = build_wheel(arguments.output.resolve())
        print(wheel, flush=True)
        for architecture in arguments.arch or ARCHITECTURES:
            print(build_package(wheel, architecture, arguments.compression), flush=True)
    except subprocess.CalledProcessError as error:
        sys.exit(f"dist: command failed: {shlex.join(map(str, error.cmd))}")


if __name__ == "__main__":
    main()
