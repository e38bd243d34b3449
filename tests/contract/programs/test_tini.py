"""The installation brings the static tini, whichever package of this Debian has it."""

import shutil
import subprocess

import pytest

from agent.settings import _init
from tests.contract.busybox import make_rootfs

pytestmark = [pytest.mark.root, pytest.mark.slow]


def test_init_runs_in_a_root_without_libraries(tmp_path):
    root = make_rootfs(tmp_path / "rootfs")
    assert _init(), "no static init program is installed"
    shutil.copy(_init(), root / "init")
    command = ("chroot", root, "/init", "-s", "--", "/bin/sh", "-c", "exit 7")
    assert subprocess.run(command, check=False).returncode == 7
