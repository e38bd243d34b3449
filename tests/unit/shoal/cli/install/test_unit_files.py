"""An installation's systemd unit, and the local changes kept from the previous one."""

from pathlib import Path

import pytest

from shoal.cli.install.unit_files import local_changes, unit_text
from shoal.common.host.service.systemd_unit import start_command

CHECKOUT, PACKAGE = Path("/opt/my shoal/.venv/bin/shoal"), Path("/usr/bin/shoal")


def test_the_unit_starts_its_own_program() -> None:
    assert start_command(unit_text(CHECKOUT)) == [str(CHECKOUT), "host"]


def test_an_unchanged_unit_leaves_nothing_to_keep() -> None:
    assert local_changes(unit_text(CHECKOUT), PACKAGE) == ""


@pytest.mark.parametrize("program", [CHECKOUT, PACKAGE])
def test_operator_flags_and_settings_are_kept(program: Path) -> None:
    edited = unit_text(CHECKOUT).replace('" host\n', '" host\\\n--state /a\nEnvironment=A=b\n')
    kept = local_changes(edited, PACKAGE)
    assert kept == (
        "[Service]\nExecStart=\nExecStart=/usr/bin/shoal host --state /a\nEnvironment=A=b\n"
    )
    assert local_changes(kept, program) == local_changes(edited, program)
