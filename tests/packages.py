"""Debian packages of this checkout for this machine's architecture."""

import subprocess
from pathlib import Path
from zipfile import ZipFile

from scripts.distribution.debian_package import build_package
from shoal import __version__
from tests.e2e.cluster import ROOT


def build_native_package(directory: Path, compression: str) -> Path:
    """Build wheel and package as `make dist` does."""
    flags = [
        f"--arch={_architecture()}",
        f"--output={directory}",
        f"--compression={compression}",
    ]
    subprocess.run([ROOT / "scripts" / "dist", *flags], check=True)
    return next(directory.glob("*.deb"))


def as_version(package: Path, version: str) -> Path:
    """Build the same programs once more, under another version."""
    wheel = next(package.parent.glob(f"shoal-{__version__}-*.whl"))
    renamed = wheel.with_name(wheel.name.replace(__version__, version))
    with ZipFile(wheel) as source, ZipFile(renamed, "w") as target:
        for name in source.namelist():
            content = source.read(name)
            if name == "shoal/__init__.py":
                content = content.replace(__version__.encode(), version.encode())
            target.writestr(name, content)
    return build_package(renamed, _architecture(), "zstd")


def _architecture() -> str:
    return subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
