"""One directory with Shoal's wheel and its locked libraries, for the Python of the package.

uv installs them, because pip evaluates environment markers for the machine that runs it, not
for the host.
"""

import shutil
import subprocess
import sys
from email import message_from_string
from email.message import Message
from importlib.metadata import distributions
from pathlib import Path
from zipfile import ZipFile

from shoal.cli.distribution.interpreter import PYTHON
from shoal.cli.distribution.lock import (
    LOCK,
    LockError,
    parse_lock,
    required_names,
    requirements_text,
    select_pins,
)
from shoal.model.api.packages import ARCHITECTURES

GLIBC = "2.34"


def wheel_metadata(wheel: Path) -> Message:
    """Return the wheel's METADATA; its body is the README."""
    with ZipFile(wheel) as archive:
        (name,) = (name for name in archive.namelist() if name.endswith(".dist-info/METADATA"))
        return message_from_string(archive.read(name).decode())


def install_wheel(wheel: Path, architecture: str, target: Path) -> str:
    """Install the wheel and its libraries, and return the list of these with their versions."""
    command = [sys.executable, "-m", "uv", "pip", "install", "--quiet", "-r", "-"]
    command += ["--require-hashes", "--link-mode=copy", "--target", str(target)]
    command += target_flags(architecture)
    subprocess.run(command, input=_locked_requirements(wheel), text=True, check=True)
    # their shebangs point to the builder's Python
    shutil.rmtree(target / "bin", ignore_errors=True)
    (target / ".lock").unlink(missing_ok=True)
    found = [
        f"{library.name}=={library.version}\n" for library in distributions(path=[str(target)])
    ]
    with ZipFile(wheel) as archive:
        archive.extractall(target)
    return "".join(sorted(map(str.lower, found)))


def target_flags(architecture: str) -> list[str]:
    """Return the flags that make uv choose the wheels for a host."""
    platform = f"{ARCHITECTURES[architecture]}-manylinux_{GLIBC.replace('.', '_')}"
    return [
        *("--only-binary=:all:", "--system-certs", "--python", sys.executable),
        *(f"--python-platform={platform}", f"--python-version={PYTHON}"),
    ]


def _locked_requirements(wheel: Path) -> str:
    with ZipFile(wheel) as archive:
        if LOCK not in archive.namelist():
            raise LockError(f"{wheel} has no {LOCK}: build a new one with `make wheel`")
        lock = archive.read(LOCK).decode()
    return requirements_text(
        select_pins(parse_lock(lock), required_names(wheel_metadata(wheel)))
    )
