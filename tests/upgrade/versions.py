"""Runnable versions of Shoal: this checkout and earlier commits."""

import os
import subprocess
import sys
import tempfile
import venv
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.e2e.cluster import ROOT

FIRST = "5faa628"
"""The oldest commit whose clusters can be upgraded; its state format is 1."""
SECOND = "1d9d592f"
"""Version 0.2.0, which adds keys to that format."""
RELEASES = (FIRST, SECOND)
"""The released commits."""

_PACKAGES = ("shoal", "manager", "agent", "proto")
_COMMAND = """#!{python}
import sys
from shoal.cli.__main__ import main
sys.exit(main())
"""


class Version(NamedTuple):
    """A version of the programs: the Python that imports them, with `shoal` beside it."""

    python: Path
    commit: str = "HEAD"

    @property
    def shoal(self) -> Path:
        return self.python.with_name("shoal")

    def run(self, script: str, *words: str, told: bytes = b"") -> bytes:
        """Run a script of this folder with this version and return its output."""
        command = [str(self.python), str(Path(__file__).with_name(script)), *words]
        done = subprocess.run(command, input=told, capture_output=True, check=False)
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout


TODAY = Version(Path(sys.executable))


@pytest.fixture(scope="session")
def first() -> Iterator[Version]:
    """The first version, unpacked once for the whole run."""
    with earlier(FIRST) as version:
        yield version


@pytest.fixture(scope="session")
def second() -> Iterator[Version]:
    """Version 0.2.0, unpacked once for the whole run."""
    with earlier(SECOND) as version:
        yield version


@pytest.fixture(params=["first", "second"], ids=RELEASES)
def release(request: pytest.FixtureRequest) -> Version:
    """Each released version."""
    version: Version = request.getfixturevalue(request.param)
    return version


@contextmanager
def earlier(commit: str) -> Iterator[Version]:
    """Unpack an earlier commit, to run with this Python's libraries.

    Skips the test if the clone lacks the commit.
    """
    git = ["git", "-c", f"safe.directory={ROOT}", "-C", str(ROOT)]
    known = subprocess.run(
        [*git, "cat-file", "-e", f"{commit}^{{commit}}"], capture_output=True
    )
    if known.returncode != 0:
        pytest.skip(
            f"commit {commit}, whose clusters are to be taken over, is not in this clone's"
            " history: `git fetch --unshallow` brings it"
        )
    with tempfile.TemporaryDirectory(prefix="shoal-earlier-") as place:
        root = Path(place)
        packed = subprocess.run(
            [*git, "archive", commit, *_PACKAGES, "scripts", "tests", "Makefile"],
            check=True,
            capture_output=True,
        )
        subprocess.run(["tar", "-x", "-C", place], input=packed.stdout, check=True)
        yield Version(_environment(root), commit)


def _environment(root: Path) -> Path:
    """Create a venv with the packages under `root` and this Python's libraries."""
    home = root / ".venv"
    venv.create(home, symlinks=True)
    python = home / "bin" / "python"
    library = Path("lib", f"python{sys.version_info[0]}.{sys.version_info[1]}", "site-packages")
    # A .pth file only adds paths: this checkout's own .pth files are not read, so its packages
    # stay out.
    lines = [str(root), *(entry for entry in sys.path if entry.endswith("site-packages"))]
    (home / library / "earlier.pth").write_text("\n".join(lines) + "\n")
    command = home / "bin" / "shoal"
    command.write_text(_COMMAND.format(python=python))
    command.chmod(0o755)
    folders = [str(root / package) for package in _PACKAGES]
    subprocess.run([python, "-m", "compileall", "-q", *folders], check=True, env=_plain())
    return python


def _plain() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
