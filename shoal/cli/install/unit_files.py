"""The systemd unit file: written for a pip install, replaced by the Debian package.

A unit in /etc overrides the package's. An operator's additions to it move to a drop-in.
"""

import re
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from shoal.cli.install.layout import PACKAGE_COMMAND, own_program
from shoal.cli.install.steps import InstallStep
from shoal.common.host.service.package_builds import is_packaged
from shoal.common.host.service.systemd_unit import UNIT, start_command
from shoal.common.linux.synced_files import replace_file

TEMPLATE = Path(__file__).with_name(UNIT)
LOCAL_UNIT = Path("/etc/systemd/system", UNIT)
PACKAGE_UNIT = Path("/usr/lib/systemd/system", UNIT)
_DROP_IN = LOCAL_UNIT.with_name(f"{UNIT}.d") / "00-taken-over.conf"
_START = re.compile(r'ExecStart\s*=\s*("[^"]*"|\S+)\s*(.*)')


def unit_text(program: Path) -> str:
    """Return the unit that starts this program."""
    return TEMPLATE.read_text().replace(f"={PACKAGE_COMMAND} ", f"={_quoted(program)} ")


def local_changes(text: str, program: Path) -> str:
    """Return a systemd drop-in with the operator's changes to a unit; "" if none."""
    usual = set(_settings(TEMPLATE.read_text()))
    changes: dict[str, list[str]] = {}
    for section, line in _settings(text):
        if start := _START.fullmatch(line):
            if start[2] != "host":
                lines = ["ExecStart=", f"ExecStart={_quoted(program)} {start[2]}"]
                changes.setdefault(section, []).extend(lines)
        elif (section, line) not in usual and line != "ExecStart=":
            changes.setdefault(section, []).append(line)
    return "".join(f"{line}\n" for name, lines in changes.items() for line in (name, *lines))


def unit_program() -> Path | None:
    """Return the program that the installed unit starts."""
    file = LOCAL_UNIT if LOCAL_UNIT.is_file() else PACKAGE_UNIT
    command = start_command(_read(file))
    return Path(command[0].replace("%%", "%")) if command else None


def is_masked() -> bool:
    return LOCAL_UNIT.is_char_device()


def unit_steps() -> Iterator[InstallStep]:
    """Plan the systemd unit file changes needed to start this installation."""
    program, present = own_program("shoal"), _read(LOCAL_UNIT)
    if is_packaged() and unit_program() == program:
        present = ""  # `systemctl edit --full` of the package's unit
    kept = _read(_DROP_IN)
    if (changes := local_changes(f"{present}\n{kept}", program)) != kept:
        text = f"keep the unit's local settings in {_DROP_IN}"
        yield InstallStep(text, partial(_write, _DROP_IN, changes))
    if is_packaged() and present:
        yield InstallStep(
            f"remove {LOCAL_UNIT}: the package's unit takes over", LOCAL_UNIT.unlink
        )
    elif not is_packaged() and present != unit_text(program):
        text = f"write {LOCAL_UNIT}, which starts {program}"
        yield InstallStep(text, partial(_write, LOCAL_UNIT, unit_text(program)))


def _settings(text: str) -> Iterator[tuple[str, str]]:
    section = ""
    for line in map(str.strip, text.replace("\\\n", " ").splitlines()):
        if line.startswith("["):
            section = line
        elif line and not line.startswith(("#", ";")):
            yield section, line


def _quoted(program: Path) -> str:
    text = str(program).replace("%", "%%")
    return f'"{text}"' if re.search(r"[\s']", text) else text


def _read(file: Path) -> str:
    return file.read_text("utf-8-sig", "replace") if file.is_file() else ""


def _write(file: Path, text: str) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    replace_file(file, text.encode(), 0o644)
