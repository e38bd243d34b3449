"""Shoal's wheel, and one directory with it and its libraries for all supported Pythons.

uv installs them, because pip evaluates environment markers for the Python that runs it, not for
the target Python.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from zipfile import ZipFile

ROOT = Path(__file__).resolve().parents[2]
ARCHITECTURES = {"amd64": "x86_64", "arm64": "aarch64"}
PYTHON_MINORS = (11, 12, 13, 14)
GLIBC = "2.34"


def build_wheel(output: Path) -> Path:
    """Build the wheel of this checkout into a directory."""
    # it may contain modules that were deleted
    shutil.rmtree(ROOT / "build" / "lib", ignore_errors=True)
    output.mkdir(parents=True, exist_ok=True)
    with TemporaryDirectory() as scratch:
        pip = (sys.executable, "-m", "pip", "wheel", "-q", "--disable-pip-version-check")
        subprocess.check_call([*pip, "--no-deps", "--no-build-isolation", "-w", scratch, ROOT])
        (wheel,) = Path(scratch).glob("*.whl")
        return Path(shutil.copy(wheel, output))


def install_wheel(wheel: Path, architecture: str, target: Path) -> str:
    """Install the wheel and its libraries, and return the list of these with their versions.

    Compiled modules have their Python's version in their names, so all fit into one directory.
    """
    platform = f"{ARCHITECTURES[architecture]}-manylinux_{GLIBC.replace('.', '_')}"
    project = str(ROOT / "pyproject.toml")
    pins = _uv(platform, PYTHON_MINORS[0], "compile", "--no-header", "--no-annotate", project)
    # For equal file names the oldest Python's file wins: it works with the newer ones.
    for minor in reversed(PYTHON_MINORS):
        with TemporaryDirectory(dir=target.parent) as scratch:
            words = ("install", "--link-mode=copy", "--target", scratch, "-r", project)
            _uv(platform, minor, *words, "-c", "-", stdin=pins)
            shutil.copytree(scratch, target, copy_function=os.replace, dirs_exist_ok=True)
    # their shebangs point to the builder's Python
    shutil.rmtree(target / "bin", ignore_errors=True)
    (target / ".lock").unlink(missing_ok=True)
    with ZipFile(wheel) as archive:
        archive.extractall(target)
    return pins


def _uv(platform: str, minor: int, *words: str, stdin: str = "") -> str:
    command = [sys.executable, "-m", "uv", "pip", *words, "--quiet", "--only-binary=:all:"]
    command += ["--system-certs", "--python", sys.executable]
    command += [f"--python-platform={platform}", f"--python-version=3.{minor}"]
    return subprocess.check_output(command, input=stdin, text=True)
