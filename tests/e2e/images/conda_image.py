"""Root file systems with servers from conda-forge, for tests without a registry."""

import hashlib
import platform
import shutil
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
import pytest

from tests.e2e.cluster import ROOT
from tests.e2e.images.debian_image import debian_archive
from tests.tools import UNSUPPORTED

PATH = "/opt/conda/bin:/usr/sbin:/usr/bin:/bin:/sbin"
_BASE = "busybox-static,coreutils,dash,grep,sed"
_LEFT_OUT = ("conda-meta", "include", "share/doc", "share/man", "*.a", "bin/mongos")


def conda_archive(name: str) -> Path:
    """Return Debian with an environment of `scripts/pinning/environments.json`.

    It is built at its first use, and cached until its pins or this recipe change.
    """
    from scripts.pinning import environments

    if platform.machine() != "x86_64":
        pytest.skip(f"{UNSUPPORTED}: {name} is pinned only for {environments.PLATFORM}")
    environment, base = environments.read_pins()[name], debian_archive(_BASE)
    recipe = hashlib.sha256(Path(__file__).read_bytes() + base.name.encode())
    recipe.update(msgspec.json.encode(environment))
    archive = ROOT / "build" / "conda-image" / f"{name}-{recipe.hexdigest()[:16]}.tar"
    if not archive.exists():
        archive.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=archive.parent) as directory:
            root, made = Path(directory, "root"), Path(directory, "tar")
            with ThreadPoolExecutor() as pool:  # the test may have an event loop
                pool.submit(environments.install, environment, root).result()
            shutil.copyfile(base, made)
            excludes = [f"--exclude={pattern}" for pattern in _LEFT_OUT]
            subprocess.run(["tar", "-C", root, *excludes, "-rf", made, "./opt"], check=True)
            made.rename(archive)
    return archive
