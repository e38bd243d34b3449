"""The systemd unit starts a valid command, and leaves containers running."""

import argparse
import shutil
import subprocess
from configparser import ConfigParser
from pathlib import Path

import pytest

from shoal.supervisor import command

ROOT = Path(__file__).parents[3]
UNIT = ROOT / "deploy" / "shoal.service"


def unit() -> ConfigParser:
    parser = ConfigParser(interpolation=None)
    parser.optionxform = str  # type: ignore[assignment, method-assign]
    parser.read(UNIT)
    return parser


def test_exec_start_is_a_valid_shoal_command() -> None:
    program, verb, *flags = unit()["Service"]["ExecStart"].split()
    assert (Path(program).name, verb) == ("shoal", "host")
    parser = argparse.ArgumentParser()
    command.add_arguments(parser)
    parser.parse_args(flags)
    assert "@" not in " ".join(flags), "a placeholder that nobody fills in"


def test_stopping_the_unit_stops_no_container() -> None:
    service = unit()["Service"]
    assert service["KillMode"] == "process"
    assert service["Delegate"] == "yes"
    assert service["OOMPolicy"] == "continue"
    assert service["RuntimeDirectoryPreserve"] == "yes"


def test_unit_waits_for_readiness_without_start_timeout() -> None:
    """test_supervision covers the notification. A slow start must not kill containers."""
    service = unit()["Service"]
    assert (service["Type"], service["TimeoutStartSec"]) == ("notify", "infinity")


@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd-analyze here")
def test_systemd_analyze_accepts_the_unit(tmp_path: Path) -> None:
    text = UNIT.read_text().replace("/usr/bin/shoal", "/bin/true")
    copy = tmp_path / "shoal.service"
    copy.write_text(text)
    done = subprocess.run(
        ["systemd-analyze", "verify", copy], capture_output=True, text=True, check=False
    )
    complaints = [row for row in done.stderr.splitlines() if "shoal.service" in row]
    assert complaints == []
