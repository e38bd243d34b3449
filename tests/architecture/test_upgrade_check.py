"""A running supervisor of 0.2.0 restarts itself once this version has replaced its files."""

import subprocess

from tests.upgrade.versions import TODAY

_CHECK_WITH_OTHER_PYTHON = """
import sys
from shoal.supervisor.processes import Programs
from shoal.supervisor.upgrade_detection import import_error
sys.executable, programs = sys.argv[1], Programs()
print(import_error((*programs.shared, programs.agent, programs.manager)))
"""


def test_supervisor_of_0_2_accepts_this_version(second, tmp_path):
    command = [second.python, "-c", _CHECK_WITH_OTHER_PYTHON, TODAY.python]
    assert subprocess.check_output(command, cwd=tmp_path, text=True).strip() == ""
