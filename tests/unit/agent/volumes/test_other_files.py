"""The files beside a dump return to their places, and never to one outside of the volume."""

from pathlib import Path

import pytest

from agent.backups.databases.detection import own_entries
from agent.backups.databases.own_files import OWN_FILES
from agent.backups.files import other_files
from shoal.model.errors import FailedPrecondition
from shoal.model.volumes.snapshot_content import DumpFormat
from tests.project_files import write_files

POSTGRES = OWN_FILES[DumpFormat.POSTGRES]


def texts(root: Path) -> dict[str, str]:
    return {str(p.relative_to(root)): p.read_text() for p in root.rglob("*") if p.is_file()}


def test_volume_with_only_a_database_has_no_other_files(tmp_path: Path) -> None:
    write_files(tmp_path, {"dump.rdb": "", "lost+found/1": ""})
    assert other_files.excluded(tmp_path, "", OWN_FILES[DumpFormat.REDIS]) is None


def test_users_copy_of_a_redis_file_is_one_of_the_other_files(tmp_path: Path) -> None:
    write_files(tmp_path, {"dump.rdb": "", "temp-7.rdb": "", "before-upgrade.rdb": ""})
    owned, others = own_entries(tmp_path, "", OWN_FILES[DumpFormat.REDIS])
    assert (owned, others) == ({"dump.rdb", "temp-7.rdb"}, {"before-upgrade.rdb"})


def test_new_files_stay_unless_they_are_settings_that_fit(tmp_path: Path) -> None:
    names = ("postgresql.conf", "pg_hba.conf", ".made-by-image", "log/1")
    write_files(tmp_path / "inner", dict.fromkeys((*names, "log/0"), "saved"))
    write_files(tmp_path / "data", dict.fromkeys(names, "new"))

    aside = other_files.put_back(
        tmp_path / "inner", tmp_path / "data", POSTGRES, lambda name: name != "pg_hba.conf"
    )

    assert aside == ["pg_hba.conf"]
    assert texts(tmp_path / "data") == {
        **dict.fromkeys(("postgresql.conf", "pg_hba.conf.from-backup", "log/0"), "saved"),
        **dict.fromkeys(("pg_hba.conf", ".made-by-image", "log/1"), "new"),
    }


@pytest.mark.parametrize("directory", ["link", "../elsewhere", "/elsewhere", "missing"])
def test_directory_that_is_not_in_the_volume_is_refused(tmp_path: Path, directory: str) -> None:
    write_files(tmp_path, {"elsewhere/PG_VERSION": "15", "volume/file": ""})
    (tmp_path / "volume/link").symlink_to(tmp_path / "elsewhere")
    with pytest.raises(FailedPrecondition, match="lack the directory of its database"):
        other_files.take_out(tmp_path / "volume", directory, POSTGRES, tmp_path / "inner")
    assert texts(tmp_path / "elsewhere") == {"PG_VERSION": "15"}


def test_merge_follows_no_link(tmp_path: Path) -> None:
    write_files(tmp_path, {"saved/a/new": "", "elsewhere/old": "", "data/file": ""})
    (tmp_path / "data/a").symlink_to(tmp_path / "elsewhere")
    other_files.merge(tmp_path / "saved", tmp_path / "data")
    assert list(texts(tmp_path / "elsewhere")) == ["old"]
