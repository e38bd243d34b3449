"""The last release's supervisor restarts itself once this version has replaced it."""

import subprocess

from tests.upgrade.versions import TODAY

_CHECK_WITH_OTHER_PYTHON = """
import sys
from shoal.supervisor.processes import Programs
from shoal.supervisor.upgrade_detection import import_error
sys.executable, programs = sys.argv[1], Programs()
print(import_error((*programs.shared, programs.agent, programs.manager)))
"""


def test_supervisor_of_the_last_release_accepts_this_version(seventh, tmp_path):
    command = [seventh.python, "-c", _CHECK_WITH_OTHER_PYTHON, TODAY.python]
    assert subprocess.check_output(command, cwd=tmp_path, text=True).strip() == ""
