"""Writes the lock of Python libraries with uv, and audits it."""

import json
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

from packaging.requirements import Requirement

from shoal.cli.distribution.install_locked import WITHOUT_WHEEL
from shoal.cli.distribution.libraries import target_flags
from shoal.cli.distribution.lock import LOCK, parse_lock
from shoal.common.host.own_files import ROOT
from shoal.model.api.packages import ARCHITECTURES
from shoal.model.errors import NotFound

_PYTHON = (ROOT / ".python-version").read_text().strip()
_UV = (sys.executable, "-m", "uv")
_COMPILE = (*_UV, "pip", "compile", "--quiet")


def upgrade(names: Sequence[str]) -> None:
    """Lock the newest versions of these libraries, or of all."""
    if unknown := set(names) - {pin.name for pin in parse_lock((ROOT / LOCK).read_text())}:
        raise NotFound(f"{LOCK} has no library named {', '.join(sorted(unknown))}")
    write_lock(*[f"--upgrade-package={name}" for name in names] or ["--upgrade"])


def write_lock(*flags: str) -> None:
    """Replace the lock, unless a supported host could not install the new one."""
    before = _requirements(ROOT / LOCK)
    with TemporaryDirectory() as scratch:
        draft = Path(shutil.copy(ROOT / LOCK, scratch))
        command = [*_COMPILE, "pyproject.toml", "--all-extras", "--universal", *flags]
        command += ["--generate-hashes", f"--python-version={_PYTHON}"]
        command += ["--system-certs", "--custom-compile-command=scripts/pins lock"]
        subprocess.check_call([*command, "--output-file", draft], cwd=ROOT)
        check_wheels(draft)
        shutil.copy(draft, ROOT / LOCK)
    changed = [line for line in _requirements(ROOT / LOCK) if line not in before]
    print("\n".join(changed) or "No library has a new version.")


def check_wheels(lock: Path) -> None:
    """Fail unless each library has a wheel for each supported architecture."""
    for architecture in ARCHITECTURES:
        flags = [*target_flags(architecture), f"--no-binary={WITHOUT_WHEEL}"]
        subprocess.check_output([*_COMPILE, lock, *flags])


def audit(*flags: str) -> None:
    """Fail if a library that Linux hosts or the tests get has a known vulnerability."""
    on_linux = [
        f"{library.name}{library.specifier}"
        for library in map(Requirement, _requirements(ROOT / LOCK))
        if library.marker is None or library.marker.evaluate({"sys_platform": "linux"})
    ]
    settings = (
        "/// script",
        f'requires-python = ">={_PYTHON}"',
        f"dependencies = {json.dumps(on_linux)}",
        "///",
    )
    with TemporaryDirectory() as scratch:
        script = Path(scratch, "locked.py")  # uv audits scripts, but no requirements files
        script.write_text("".join(f"# {line}\n" for line in settings))
        subprocess.check_call([*_UV, "audit", "--system-certs", "--script", script, *flags])


def _requirements(lock: Path) -> list[str]:
    return [pin.requirement for pin in parse_lock(lock.read_text())]
