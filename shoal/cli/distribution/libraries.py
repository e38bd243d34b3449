"""One directory with Shoal's wheel and its libraries, for all supported Pythons.

uv installs them, because pip evaluates environment markers for the Python that runs it, not for
the target Python.
"""

import os
import shutil
import subprocess
import sys
from email import message_from_string
from email.message import Message
from pathlib import Path
from tempfile import TemporaryDirectory
from zipfile import ZipFile

from shoal.model.api.packages import ARCHITECTURES

PYTHON_MINORS = (11, 12, 13, 14)
GLIBC = "2.34"


def wheel_metadata(wheel: Path) -> Message:
    """Return the wheel's METADATA; its body is the README."""
    with ZipFile(wheel) as archive:
        (name,) = (name for name in archive.namelist() if name.endswith(".dist-info/METADATA"))
        return message_from_string(archive.read(name).decode())


def install_wheel(wheel: Path, architecture: str, target: Path) -> str:
    """Install the wheel and its libraries, and return the list of these with their versions.

    Compiled modules have their Python's version in their names, so all fit into one directory.
    """
    platform = f"{ARCHITECTURES[architecture]}-manylinux_{GLIBC.replace('.', '_')}"
    required = wheel_metadata(wheel).get_all("Requires-Dist", [])
    libraries = [library for library in required if "extra ==" not in library]
    resolve = ("compile", "--no-header", "--no-annotate", "-")
    pins = _uv(platform, PYTHON_MINORS[0], *resolve, stdin="\n".join(libraries))
    # For equal file names the oldest Python's file wins: it works with the newer ones.
    for minor in reversed(PYTHON_MINORS):
        with TemporaryDirectory(dir=target.parent) as scratch:
            words = ("install", "--link-mode=copy", "--target", scratch, *libraries)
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
