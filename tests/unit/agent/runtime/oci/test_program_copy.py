"""runc and crun run from a copy that follows the installed program."""

import os
from pathlib import Path

import pytest

from agent.runtime.oci.crun import Crun
from shoal.common.linux.synced_files import replace_file


@pytest.fixture
def installed(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    replace_file(tmp_path / "crun", b"old", 0o755, sync="none")
    return tmp_path / "crun"


def test_copy_follows_an_update_and_a_removal(installed, tmp_path):
    crun = Crun(tmp_path / "state", tmp_path / "copies")
    assert crun.path == str(tmp_path / "copies/crun")
    before = installed.stat()
    replace_file(installed, b"new", 0o755, sync="none")
    os.utime(installed, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert Path(crun.path).read_bytes() == b"new"
    installed.unlink()
    assert crun.path == ""


def test_damaged_or_deleted_copy_is_written_again(installed, tmp_path):
    Path(Crun(tmp_path / "state", tmp_path / "copies").path).write_bytes(b"")
    after_power_cut = Crun(tmp_path / "state", tmp_path / "copies")
    assert Path(after_power_cut.path).read_bytes() == installed.read_bytes()
    Path(after_power_cut.path).unlink()
    assert Path(after_power_cut.path).read_bytes() == installed.read_bytes()


def test_installed_program_runs_until_a_copy_is_possible(installed, tmp_path):
    (tmp_path / "copies").touch()
    crun = Crun(tmp_path / "state", tmp_path / "copies")
    assert crun.path == str(installed)
    (tmp_path / "copies").unlink()
    assert crun.path == str(tmp_path / "copies/crun")
