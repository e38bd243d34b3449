"""Archived logs are deleted when a real disk fills up."""

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from agent.logs.archive import Limits
from tests.unit.agent.logs.test_archive import Host

pytestmark = pytest.mark.root


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=2m", "tmpfs", tmp_path], check=True)
    yield tmp_path
    subprocess.run(["umount", "--lazy", tmp_path], check=True)


def test_only_enough_archived_logs_are_deleted_to_free_space(disk: Path) -> None:
    host = Host(disk)
    host.start(Limits())
    for service in "abcd":
        host.remove_task(service, lines=1300)  # 3.5 % of the disk each
    assert host.services() == ["a", "b", "c", "d"]
    (disk / "filler").write_bytes(bytes(shutil.disk_usage(disk).free))
    assert host.services() == ["c", "d"]
