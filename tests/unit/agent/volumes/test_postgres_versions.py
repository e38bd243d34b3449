"""Reading `PG_VERSION` from a volume whose content a container controls."""

import os

import pytest

from agent.volumes.postgres_versions import postgres_versions
from tests.project_files import write_files


def test_data_directories_are_found_without_their_databases(tmp_path):
    files = {"18/docker": "18\n", "18/docker/base/1": "18\n", "old": "9.6\r\n", "a/b/c/d": "12"}
    write_files(tmp_path, {f"{path}/PG_VERSION": text for path, text in files.items()})
    assert postgres_versions(tmp_path, "") == {"18/docker": "18", "old": "9.6"}
    assert postgres_versions(tmp_path, "a/b/c/d") == {"a/b/c/d": "12"}
    assert postgres_versions(tmp_path, "19/docker") == {}
    assert postgres_versions(tmp_path / "missing", "") == {}


@pytest.mark.parametrize(
    "make",
    [
        os.mkfifo,
        os.mkdir,
        lambda file: file.touch(),
        lambda file: file.write_text("some text"),
        lambda file: file.symlink_to("../other/PG_VERSION"),
    ],
)
def test_unreadable_version_is_not_taken_for_a_missing_one(tmp_path, make):
    write_files(tmp_path, {"other/PG_VERSION": "16", "data/file": ""})
    make(tmp_path / "data/PG_VERSION")
    with pytest.raises(OSError, match="does not name a version"):
        postgres_versions(tmp_path, "data")
    assert postgres_versions(tmp_path, "") == {"other": "16"}


def test_linked_directory_is_not_followed(tmp_path):
    write_files(tmp_path, {"outside/PG_VERSION": "16", "volume/file": ""})
    (tmp_path / "volume/data").symlink_to(tmp_path / "outside")
    assert postgres_versions(tmp_path / "volume", "") == {}
    with pytest.raises(OSError, match="symbolic links"):
        postgres_versions(tmp_path / "volume", "data")
