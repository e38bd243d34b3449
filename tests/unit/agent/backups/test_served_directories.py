"""A volume's databases are found by what their servers have open."""

import os
from pathlib import Path

import pytest

from agent.backups.databases.detection import DataDirectory, was_written
from agent.backups.served_directories import Served, databases_in, served_directories
from agent.engine.records import MountPoint
from shoal.model.volumes.snapshot_content import DumpFormat


def test_redis_that_has_never_saved_is_found_among_other_files(tmp_path: Path) -> None:
    (tmp_path / "exports").mkdir()
    served = [Served(DumpFormat.REDIS, "/data", (0, 0))]

    def found(destination: str) -> list[DataDirectory]:
        return databases_in(
            tmp_path, MountPoint(type="volume", destination=destination), served
        )

    assert found("/data") == [DataDirectory(DumpFormat.REDIS, "", True, has_files=False)]
    assert found("/uploads") == []


@pytest.mark.parametrize(
    ("kind", "marker", "held"),
    [
        ("mysql", "ibdata1", "ibdata1"),
        ("mongodb", "WiredTiger", "WiredTiger.lock"),
        ("redis", "dump.rdb", "appendonly.aof"),
    ],
)
def test_process_of_any_name_is_a_server_if_it_writes_to_the_files(
    tmp_path, monkeypatch, kind, marker, held
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / marker).touch()
    with (tmp_path / held).open("w"):
        assert [found.format for found in served_directories([os.getpid()])] == [kind]
    with (tmp_path / held).open():
        assert not served_directories([os.getpid()])


def test_only_a_change_of_its_own_files_shows_that_a_database_was_written(tmp_path) -> None:
    database = DataDirectory(DumpFormat.POSTGRES, "", is_alone=True)
    (tmp_path / "notes").touch()
    assert not was_written(tmp_path, database, 0)
    (tmp_path / "base").mkdir()
    (table := tmp_path / "base/1").touch()
    assert was_written(tmp_path, database, table.stat().st_ctime_ns)
    assert not was_written(tmp_path, database, table.stat().st_ctime_ns + 10**9)


def test_scratch_engine_of_mongodb_is_not_its_data_directory(tmp_path: Path) -> None:
    (scratch := tmp_path / "_tmp/spilldb").mkdir(parents=True)
    for directory in (tmp_path, scratch):
        (directory / "WiredTiger").touch()
    with (tmp_path / "WiredTiger.lock").open("w"), (scratch / "WiredTiger.lock").open("w"):
        assert [found.path for found in served_directories([os.getpid()])] == [str(tmp_path)]
