"""The command line of `scripts/dist`. `shoal cluster create` runs it on a host."""

import argparse
import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from shoal.cli.distribution.debian_package import build_package
from shoal.cli.distribution.lock import LockError
from shoal.common.host.own_files import ROOT
from shoal.model.api.packages import ARCHITECTURES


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
    parts = parser.add_mutually_exclusive_group()
    parts.add_argument(
        "--no-packages", action="store_true", help="build only the wheel, which needs no Debian"
    )
    parts.add_argument(
        "--wheel",
        type=Path,
        metavar="FILE",
        help="use this wheel instead of building one; the packages are written next to it",
    )
    arguments = parser.parse_args()
    if arguments.no_packages and arguments.arch:
        parser.error("--arch chooses packages, so it cannot be combined with --no-packages")
    architectures = () if arguments.no_packages else arguments.arch or ARCHITECTURES
    if architectures and not (shutil.which("dpkg-deb") and shutil.which("apt-get")):
        sys.exit("dist: this needs dpkg-deb and apt-get, as on Debian and Ubuntu")
    os.umask(0o022)
    try:
        wheel = arguments.wheel or _build_wheel(arguments.output.resolve())
        print(wheel, flush=True)
        for architecture in architectures:
            print(build_package(wheel, architecture, arguments.compression), flush=True)
    except LockError as error:
        sys.exit(f"dist: {error}")
    except subprocess.CalledProcessError as error:
        sys.exit(f"dist: command failed: {shlex.join(map(str, error.cmd))}")


def _build_wheel(output: Path) -> Path:
    """Build the wheel of this checkout into a directory."""
    # it may contain modules that were deleted
    shutil.rmtree(ROOT / "build" / "lib", ignore_errors=True)
    output.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory() as scratch:
        pip = (sys.executable, "-m", "pip", "wheel", "-q", "--disable-pip-version-check")
        subprocess.check_call([*pip, "--no-deps", "--no-build-isolation", "-w", scratch, ROOT])
        (wheel,) = Path(scratch).glob("*.whl")
        return Path(shutil.copy(wheel, output))


if __name__ == "__main__":
    main()
