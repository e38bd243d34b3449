"""Installs the locked libraries into the running virtual environment; arguments name extras.

The scripts run it, and so does the host that builds the package. It needs only pip. Later
versions of `shoal node add` run it from this version's wheel, so it must keep its name.
"""

import subprocess
import sys
from collections.abc import Collection, Sequence
from email import message_from_bytes
from tempfile import NamedTemporaryFile

from shoal.cli.distribution.lock import (
    LOCK,
    LockError,
    Pin,
    parse_lock,
    required_names,
    requirements_text,
    select_pins,
)
from shoal.common.host.own_files import ROOT, own_metadata

WITHOUT_WHEEL = "argparse-manpage"
"""The only library that is built from source. It needs no compiler."""
_INSTALLERS = {"packaging", "setuptools", "uv"}
_PIP = ("pip", "install", "--no-input", "--disable-pip-version-check")
_UV = ("uv", "pip", "install", "--system-certs", "--python", sys.executable)
# An isolated build would fetch the newest setuptools, without a hash.
_FLAGS = ("--quiet", "--require-hashes", "--no-deps", "--no-build-isolation")


def install_locked(extras: Collection[str]) -> bool:
    """Install the libraries of Shoal and the extras; False if pip has printed an error."""
    names = required_names(message_from_bytes(own_metadata()), extras)
    pins = select_pins(parse_lock((ROOT / LOCK).read_text()), names)
    if "uv" not in names:
        return _install(_PIP, pins)
    if not _install(_PIP, select_pins(pins, names & _INSTALLERS)):
        return False
    # uv takes a tenth of pip's time, but does not know pip's mirrors.
    return _install(_UV, pins) or _install(_PIP, pins)


def _install(installer: Sequence[str], pins: Collection[Pin]) -> bool:
    with NamedTemporaryFile("w", suffix=".txt") as file:
        file.write(requirements_text(pins))
        file.flush()
        command = [sys.executable, "-m", *installer, *_FLAGS, "-r", file.name]
        if any(pin.name == WITHOUT_WHEEL for pin in pins):
            command.append(f"--no-binary={WITHOUT_WHEEL}")  # piwheels has an unlocked wheel
        return subprocess.call(command) == 0


if __name__ == "__main__":
    try:
        if not install_locked(sys.argv[1:]):
            sys.exit(f"cannot install the libraries of {LOCK}; see pip's error above")
    except LockError as error:
        sys.exit(str(error))
