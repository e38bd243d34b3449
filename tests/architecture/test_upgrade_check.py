"""A running supervisor of a release restarts itself once this version has replaced it."""

import subprocess

import pytest

from tests.upgrade.versions import TODAY

_CHECK_WITH_OTHER_PYTHON = """
import sys
from shoal.supervisor.processes import Programs
from shoal.supervisor.upgrade_detection import import_error
sys.executable, programs = sys.argv[1], Programs()
print(import_error((*programs.shared, programs.agent, programs.manager)))
"""


@pytest.mark.parametrize("release", ["second", "third"], indirect=True)
def test_supervisor_of_a_release_accepts_this_version(release, tmp_path):
    command = [release.python, "-c", _CHECK_WITH_OTHER_PYTHON, TODAY.python]
    assert subprocess.check_output(command, cwd=tmp_path, text=True).strip() == ""
