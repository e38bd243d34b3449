"""`--backup-wait` of `shoal deploy` and `shoal update`."""

import argparse

import pytest

from shoal.cli.apps import update
from shoal.cli.apps.deploy import command as deploy

pytestmark = pytest.mark.parametrize("command", [deploy, update])


def parsed(command, words: str) -> argparse.Namespace:
    parser = argparse.ArgumentParser()
    command.add_arguments(parser)
    return parser.parse_args(words.split())


@pytest.mark.parametrize(("value", "seconds"), [("10m", 600), ("90", 90), ("1ms", 1)])
def test_duration_becomes_whole_seconds(command, value, seconds):
    assert parsed(command, f"--backup-wait {value}").backup_wait == seconds


@pytest.mark.parametrize("value", ["0", "-5s", "soon", "1m --no-backup"])
def test_invalid_or_contradicting_wait_is_refused(command, value, capsys):
    with pytest.raises(SystemExit):
        parsed(command, f"--backup-wait={value}")
    assert "--backup-wait" in capsys.readouterr().err.splitlines()[-1]
