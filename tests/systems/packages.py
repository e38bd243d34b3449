"""Debian packages of this checkout, by default for this machine's architecture.

`python -m tests.systems.packages` prebuilds the files that several test layers share.
"""

import hashlib
import platform
import shutil
import subprocess
from collections.abc import Mapping
from pathlib import Path
from unittest.mock import patch
from zipfile import ZipFile

from shoal import __version__
from shoal.cli.distribution.debian_package import build_package
from shoal.cli.distribution.interpreter import PYTHON
from shoal.model.nodes.platforms import architecture_of
from shoal.model.releases import OLDEST_VERSION
from shoal.model.spec.task import Platform
from tests.e2e.cluster import ROOT, build_images
from tests.file_locks import building

GIT = ("git", "-c", f"safe.directory={ROOT}", "-C", str(ROOT))
NATIVE = architecture_of(Platform(architecture=platform.machine()))
UNCOMPILED = f"""
cd /usr/lib/shoal/current
for file in $(find lib/*/asyncio site-packages/{{agent,manager,shoal}} -name '*.py'); do
    name=${{file##*/}} tag=cpython-{PYTHON.replace(".", "")}
    [ -e ${{file%/*}}/__pycache__/${{name%.py}}.$tag.pyc ] || echo $file
done
"""
"""Prints the modules that the package's installation has not compiled."""
_KEPT = ROOT / "build" / "package"


def checkout_files(*paths: str) -> list[str]:
    """List the tracked and untracked files that git does not ignore."""
    command = [*GIT, "ls-files", "-z", "--cached", "--others", "--exclude-standard", *paths]
    listed = subprocess.check_output(command, text=True)
    return sorted(name for name in listed.split("\0") if (ROOT / name).is_file())


def native_package() -> Path:
    """Build wheel and package as `make dist` does, cached until a source changes."""
    digest = hashlib.sha256()
    for name in checkout_files(":!tests"):
        digest.update(name.encode() + (ROOT / name).read_bytes())
    built = _KEPT / digest.hexdigest()[:16]
    with building(_KEPT):
        if not built.is_dir():
            shutil.rmtree(_KEPT, ignore_errors=True)
            build_native(ROOT, built)
    return next(built.glob("*.deb"))


def package_for(architecture: str) -> Path:
    """Build another architecture's package from the wheel of `native_package`, and cache it."""
    (wheel,) = native_package().parent.glob("*.whl")
    built = wheel.with_name(architecture)
    if not built.is_dir():
        new = built.with_suffix(".new")
        new.mkdir(exist_ok=True)
        flags = [f"--arch={architecture}", f"--wheel={shutil.copy(wheel, new)}"]
        subprocess.run([ROOT / "scripts" / "dist", *flags, "--compression=none"], check=True)
        new.rename(built)
    return next(built.glob("*.deb"))


def build_native(checkout: Path, directory: Path) -> None:
    """Run a checkout's `scripts/dist`. The directory appears when it is complete."""
    new = directory.with_suffix(".new")
    flags = [f"--arch={NATIVE}", f"--output={new}", "--compression=none"]
    subprocess.run([checkout / "scripts" / "dist", *flags], check=True)
    new.rename(directory)


def as_version(
    package: Path,
    version: str,
    directory: Path,
    oldest: str = OLDEST_VERSION,
    additions: Mapping[str, str] | None = None,
) -> Path:
    """Rebuild the package as another version, which works with those since `oldest`.

    `additions` is code to append to files, by their names.
    """
    wheel = next(package.parent.glob(f"shoal-{__version__}-*.whl"))
    renamed = directory / wheel.name.replace(__version__, version)
    with ZipFile(wheel) as source, ZipFile(renamed, "w") as target:
        for name in source.namelist():
            content = source.read(name)
            if name == "shoal/__init__.py":
                content = content.replace(__version__.encode(), version.encode())
            if name == "shoal/model/releases.py":
                line = b'OLDEST_VERSION = "%b"'
                content = content.replace(
                    line % OLDEST_VERSION.encode(), line % oldest.encode()
                )
            target.writestr(name, content + (additions or {}).get(name, "").encode())
    with patch(f"{build_package.__module__}.OLDEST_VERSION", oldest):
        return build_package(renamed, NATIVE, "zstd")


def deletion_command(purge_output: str) -> str:
    """Return the command that a purge prints for deleting a node's state."""
    (command,) = (line for line in purge_output.splitlines() if line.startswith("  rm "))
    return command


if __name__ == "__main__":
    build_images()
    native_package()
