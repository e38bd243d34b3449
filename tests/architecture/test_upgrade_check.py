"""The last release's supervisor restarts itself once this version has replaced it."""

import subprocess

from tests.upgrade.versions import TODAY

_CHECK_WITH_OTHER_PYTHON = """
import sys
from shoal.common.host.config import HostConfig
from shoal.supervisor.processes import Processes, Programs
from shoal.supervisor.upgrade_detection import LoadedModules
config = HostConfig(run=".", state=".")
processes = Processes(config, Programs(), locks=(), private_descriptors=())
sys.executable, LoadedModules.is_replaced = sys.argv[1], lambda _: True
try:
    processes._check_not_upgraded()
except OSError as error:
    print("restarts" if processes.outdated else error)
"""


def outcome(running, installed, directory) -> str:
    command = [running.python, "-c", _CHECK_WITH_OTHER_PYTHON, installed.python]
    return subprocess.check_output(command, cwd=directory, text=True).strip()


def test_supervisor_of_the_last_release_accepts_this_version(eighth, tmp_path):
    assert outcome(eighth, TODAY, tmp_path) == "restarts"


def test_supervisor_of_this_version_accepts_the_last_release(eighth, tmp_path):
    assert outcome(TODAY, eighth, tmp_path) == "restarts"
