"""Runnable versions of Shoal: this checkout and earlier commits."""

import hashlib
import os
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

import pytest

from shoal import __version__
from shoal.cli.distribution.lock import LOCK
from tests.e2e.cluster import ROOT
from tests.file_locks import building
from tests.systems.packages import GIT
from tests.tools import tool

FIRST = "5faa628"
"""The oldest commit whose clusters can be upgraded; its state format is 1."""
SECOND = "1d9d592f"
"""Version 0.2.0, which adds keys to that format."""
THIRD = "3bf87d54"
"""Version 0.3.0, which adds more keys, and the mesh."""
FOURTH = "5c4973fe"
"""Version 0.4.0, which adds git sources, the floating IP and DNS records."""
FIFTH = "83a809a2f"
"""Version 0.5.0, which adds image updates with their backups, git grants and redirects."""
SIXTH = "3897fb76e"
"""Version 0.6.0, which adds first starts, rolled-back images and marks of doubt on backups."""
SEVENTH = "dc1f26c59"
"""Version 0.7.0, which adds the history of jobs, and the work of interrupted backups."""
EIGHTH = "ded251078"
"""Version 0.8.0, which adds consent to risky changes, and the records of requests."""
RELEASES = {
    FIRST: "0.1.0",
    SECOND: "0.2.0",
    THIRD: "0.3.0",
    FOURTH: "0.4.0",
    FIFTH: "0.5.0",
    SIXTH: "0.6.0",
    SEVENTH: "0.7.0",
    EIGHTH: "0.8.0",
}
"""The released commits, with their versions."""

_CACHE = ROOT / "build" / "releases"
_PACKAGES = ("shoal", "manager", "agent", "proto")
_LOCKED_BY = "ded251078"
"""The last release on Debian's Python. All earlier ones run with its libraries, too."""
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

    @property
    def number(self) -> str:
        return __version__ if self.commit == "HEAD" else RELEASES[self.commit]

    @cache  # noqa: B019 - there are only a few versions
    def describe(self, script: str, *words: str) -> bytes:
        """Like `run`, for output that depends on nothing but the version."""
        return self.run(script, *words)

    def run(self, script: str, *words: str, told: bytes = b"") -> bytes:
        """Run a script of this folder with this version and return its output."""
        command = [str(self.python), str(Path(__file__).with_name(script)), *words]
        done = subprocess.run(command, input=told, capture_output=True, check=False)
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout


TODAY = Version(Path(sys.executable))


@pytest.fixture(scope="session")
def first(tmp_path_factory: pytest.TempPathFactory) -> Version:
    return _cached(FIRST, tmp_path_factory)


@pytest.fixture(scope="session")
def second(tmp_path_factory: pytest.TempPathFactory) -> Version:
    return _cached(SECOND, tmp_path_factory)


@pytest.fixture(scope="session")
def third(tmp_path_factory: pytest.TempPathFactory) -> Version:
    return _cached(THIRD, tmp_path_factory)


@pytest.fixture(scope="session")
def fourth(tmp_path_factory: pytest.TempPathFactory) -> Version:
    return _cached(FOURTH, tmp_path_factory)


@pytest.fixture(scope="session")
def fifth(tmp_path_factory: pytest.TempPathFactory) -> Version:
    return _cached(FIFTH, tmp_path_factory)


@pytest.fixture(scope="session")
def sixth(tmp_path_factory: pytest.TempPathFactory) -> Version:
    return _cached(SIXTH, tmp_path_factory)


@pytest.fixture(scope="session")
def seventh(tmp_path_factory: pytest.TempPathFactory) -> Version:
    return _cached(SEVENTH, tmp_path_factory)


@pytest.fixture(scope="session")
def eighth(tmp_path_factory: pytest.TempPathFactory) -> Version:
    return _cached(EIGHTH, tmp_path_factory)


_OLDER = ("first", "second", "third", "fourth", "fifth", "sixth", "seventh")
_FIXTURES = [*(pytest.param(name, marks=pytest.mark.slow) for name in _OLDER), "eighth"]
since_second = pytest.mark.parametrize("release", _FIXTURES[1:], indirect=True)
"""Leaves 0.1 out of a test's `release`."""
since_third = pytest.mark.parametrize("release", _FIXTURES[2:], indirect=True)
"""Leaves out 0.2 too."""


@pytest.fixture(params=_FIXTURES, ids=list(RELEASES))
def release(request: pytest.FixtureRequest) -> Version:
    """The last release, and each older one as a `slow` case."""
    version: Version = request.getfixturevalue(request.param)
    return version


@contextmanager
def earlier(commit: str) -> Iterator[Version]:
    """Unpack and compile an earlier commit."""
    with tempfile.TemporaryDirectory(prefix="shoal-earlier-") as place:
        python = _install(commit, Path(place))
        folders = [Path(place, package) for package in _PACKAGES]
        subprocess.run([python, "-m", "compileall", "-q", *folders], check=True, env=_plain())
        yield Version(python, commit)


def unpack(commit: str, root: Path, *paths: str) -> None:
    """Extract files of a commit, by default all. Skips the test if the clone lacks it."""
    tool("git")
    known = subprocess.run(
        [*GIT, "cat-file", "-e", f"{commit}^{{commit}}"], capture_output=True
    )
    if known.returncode != 0:
        pytest.skip(
            f"commit {commit}, whose clusters are to be taken over, is not in this clone's"
            " history: `git fetch --unshallow` brings it"
        )
    packed = subprocess.check_output([*GIT, "archive", commit, *paths])
    root.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x", "-C", root], input=packed, check=True)


def _cached(commit: str, temporary: pytest.TempPathFactory) -> Version:
    """Return a release that is unpacked once for all workers and later runs."""
    shared = _CACHE if _can_use_cache() else _directory_of_run(temporary)
    recipe = Path(__file__).read_bytes() + f"{ROOT} {sys.prefix} {sys.version}".encode()
    place = shared / f"{commit}-{os.geteuid()}"
    root = place / hashlib.sha256(recipe).hexdigest()[:8]
    with building(place):
        if not (root / "complete").exists():
            shutil.rmtree(place, ignore_errors=True)
            _install(commit, root)
            (root / "complete").touch()
    return Version(root / ".venv/bin/python", commit)


def _directory_of_run(temporary: pytest.TempPathFactory) -> Path:
    own = temporary.getbasetemp()
    return own.parent if "PYTEST_XDIST_WORKER" in os.environ else own


def _install(commit: str, root: Path) -> Path:
    """Unpack a commit, and return the Python of a venv with it and with libraries for it."""
    unpack(commit, root, *_PACKAGES, "scripts", "tests", "Makefile")
    home = root / ".venv"
    base, libraries = sys.executable, [p for p in sys.path if p.endswith("site-packages")]
    if _needs_system_python(commit):
        base = str(tool("/usr/bin/python3"))
        libraries = [str(_libraries_for(base, _CACHE if _can_use_cache() else root))]
    subprocess.run([base, "-m", "venv", "--without-pip", home], check=True, env=_plain())
    python = home / "bin" / "python"
    (site_packages,) = home.glob("lib/python*/site-packages")
    # A .pth file only adds paths: this checkout's own .pth files are not read, so its packages
    # stay out.
    lines = [str(root), *libraries]
    lines.append("import sys; sys.dont_write_bytecode = False")  # compile each module once
    (site_packages / "earlier.pth").write_text("\n".join(lines) + "\n")
    command = home / "bin" / "shoal"
    command.write_text(_COMMAND.format(python=python))
    command.chmod(0o755)
    return python


def _needs_system_python(commit: str) -> bool:
    """Whether a commit ran hosts on Debian's Python. It refuses the build that they use now."""
    project = subprocess.check_output([*GIT, "show", f"{commit}:pyproject.toml"], text=True)
    return bool(tomllib.loads(project)["project"]["requires-python"] == ">=3.11")


def _libraries_for(python: str, cache: Path) -> Path:
    """Return a directory with the libraries of `_LOCKED_BY`, installed once for this Python."""
    name = Path(python).resolve().name.replace(".", "")  # `building` would see a suffix
    place = cache / f"libraries-{name}-{_LOCKED_BY}-{os.geteuid()}"
    with building(place):
        if not place.exists():
            with tempfile.TemporaryDirectory(dir=cache) as scratch:
                unpack(_LOCKED_BY, Path(scratch), LOCK)
                command = [sys.executable, "-m", "uv", "pip", "install", "--quiet", "-r", LOCK]
                command += ["--system-certs", "--require-hashes", "--python", python]
                subprocess.run([*command, "--target", "libraries"], cwd=scratch, check=True)
                Path(scratch, "libraries").rename(place)
    return place


def _can_use_cache() -> bool:
    with suppress(OSError):  # `build` may belong to root
        _CACHE.mkdir(parents=True, exist_ok=True)
    return os.access(_CACHE, os.W_OK)


def _plain() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
