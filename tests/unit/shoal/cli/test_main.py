"""Command-line parsing: our options versus those of a wrapped command."""

import argparse
import importlib
import os
import signal
import subprocess
import sys

import pytest

from shoal.cli import __main__ as cli

exec_words = [
    ["sandbox", "exec", "m1", "--name", "n", "--", "curl", "-s", "--name", "x"],
    ["sandbox", "exec", "--name", "n", "m1", "--", "curl", "-s", "--name", "x"],
]


@pytest.fixture
def seen(monkeypatch: pytest.MonkeyPatch) -> list[argparse.Namespace]:
    """Record the arguments of the sandbox command instead of running it."""
    found: list[argparse.Namespace] = []
    module = importlib.import_module("shoal.cli.sandbox.command")

    def run(arguments: argparse.Namespace) -> int:
        found.append(arguments)
        return 0

    monkeypatch.setattr(module, "run", run)
    return found


@pytest.mark.parametrize("words", exec_words)
def test_arguments_after_double_dash_go_to_the_wrapped_command(
    seen: list[argparse.Namespace], words: list[str]
) -> None:
    assert cli.main(words) == 0
    assert (seen[0].host, seen[0].name) == ("m1", "n")
    assert seen[0].command == ["curl", "-s", "--name", "x"]


def test_double_dash_is_rejected_if_subcommand_wraps_nothing(
    seen: list[argparse.Namespace], capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit):
        cli.main(["sandbox", "ls", "--", "true"])
    assert "unexpected argument after --: true" in capsys.readouterr().err
    assert seen == []


@pytest.mark.root
def test_closed_pipe_exits_without_a_traceback() -> None:
    """As in `shoal sandbox ls | head -1`, whose pipe is closed before all is written."""
    read_end, write_end = os.pipe()
    os.close(read_end)
    done = subprocess.run(
        [sys.executable, "-m", "shoal.cli", "sandbox", "ls"],
        stdout=write_end,
        stderr=subprocess.PIPE,
        check=False,
    )
    os.close(write_end)
    assert (done.returncode, done.stderr) == (128 + signal.SIGPIPE, b"")


def test_error_escapes_control_characters_of_an_argument(capsys):
    assert cli.main(["env", "import", "missing\x1b[2J"]) == 1
    assert "cannot read missing\\x1b[2J" in capsys.readouterr().err
    with pytest.raises(SystemExit):
        cli.main(["env", "ls", "--", "\x1b[2J"])
    assert "\x1b" not in capsys.readouterr().err
