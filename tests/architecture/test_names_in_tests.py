"""The static checks find a test that uses what no longer exists, without annotations."""

import re
import subprocess

from shoal.common.host.own_files import ROOT
from tests.runner.plan import STATIC

OUTDATED = """\
import pytest

import shoal.removed_module  # import-not-found
lazy from shoal.common.clock import SystemClock
lazy from shoal.common.clock import RemovedClock  # missing-module-member
from tests.polling import eventually


@pytest.fixture
def clock():
    yield SystemClock()


def clock_or_none(is_wanted):
    return SystemClock() if is_wanted else None


def test_outdated(clock):
    clock.removed_method()  # missing-attribute
    clock.now(removed_keyword=1)  # unknown-argument
    clock.now(1)  # too-many-positional-arguments
    clock_or_none(True).removed_method()  # missing-attribute
    eventually()  # missing-argument
    removed_function()  # unresolved-reference


def test_current(clock):
    assert clock_or_none(True).now() >= clock.now()
    eventually(clock.now, seconds="a wrong type is left to the test's run")
"""
"""Each comment is the rule that its line breaks."""


def test_uses_of_removed_names_and_arguments_are_found_and_nothing_else(tmp_path):
    (step,) = (step for step in STATIC if step.command[0] == "ty")
    (file := tmp_path / "test_outdated.py").write_text(OUTDATED)

    command = [*step.command, "--output-format=concise", file]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    found = re.findall(r":(\d+):\d+: \w+\[(.+?)\]", done.stdout)
    assert found == [
        (str(number), rule)
        for number, line in enumerate(OUTDATED.splitlines(), start=1)
        if (rule := line.partition("  # ")[2])
    ], done.stdout + done.stderr
    assert done.returncode == 1
