"""Inspects and controls `shoal.service`, for the install and restart commands. Blocking."""

import argparse
import os
import re
import shlex
from pathlib import Path

from shoal.common.host.config import HostConfig, load_config
from shoal.common.linux.programs import run_program
from shoal.model.errors import FailedPrecondition, PermissionDenied

UNIT = "shoal.service"
_SECONDS = 300.0


def require_root() -> None:
    if os.geteuid() != 0:
        raise PermissionDenied("this needs root; become root and run it again")


def has_systemd() -> bool:
    return Path("/run/systemd/system").is_dir()


def systemctl(*words: str, seconds: float = _SECONDS) -> str:
    """Run `systemctl` and return its output; FailedPrecondition if it fails."""
    result = run_program(("systemctl", *words), seconds=seconds)
    if result.status:
        raise FailedPrecondition(
            f"`systemctl {' '.join(words)}` failed: {result.output}\n"
            "`journalctl -u shoal` has the host's log"
        )
    return result.output


def main_pid() -> int:
    """Return the process id of the unit's supervisor; 0 if it does not run."""
    return int(systemctl("show", "--value", "-p", "MainPID", UNIT)) if has_systemd() else 0


def start_command(unit_text: str) -> list[str]:
    """Return the words of the last `ExecStart` in a unit with its drop-ins."""
    lines = re.findall(r"(?m)^\s*ExecStart\s*=(.*)", unit_text.replace("\\\n", " "))
    return shlex.split(lines[-1]) if lines else []


def unit_config() -> HostConfig:
    """Return this host's settings, including overrides from the unit's flags."""
    text = run_program(("systemctl", "cat", UNIT)).output if has_systemd() else ""
    parser = argparse.ArgumentParser(allow_abbrev=False)
    parser.add_argument("--config", type=Path)
    for flag in ("--state", "--run", "--instance", "--etcd"):
        parser.add_argument(flag)
    flags = vars(parser.parse_known_args(start_command(text))[0])
    return load_config(flags.pop("config"), flags)
