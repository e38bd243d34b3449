"""An item that restic has left out fails the backup, unless it was deleted or replaced."""

import asyncio
import json
import os

import pytest

from agent.backups.files.read_errors import ReadErrors
from agent.backups.files.snapshots import save_files
from shoal.common.backup.restic import Restic
from shoal.model.errors import FailedPrecondition
from tests.integration.client.ssh_server import write_program


async def unread(errors, item, cause, during="archival"):
    await errors.examine(json.dumps({"error": cause, "during": during, "item": item}).encode())
    return errors.unread


@pytest.fixture
async def volume(tmp_path):
    (tmp_path / "_data" / "photos").mkdir(parents=True)
    await asyncio.sleep(0.03)  # the directory is older than the backup
    return tmp_path / "_data"


@pytest.mark.parametrize(
    ("name", "cause", "reason"),
    [
        ("photos", {"Op": "lstat", "Err": 2}, ""),
        ("photos", {"message": "open photos: no such file or directory"}, ""),
        ("photos", {"message": "file photos changed type, refusing to archive"}, ""),
        ("gone", {}, ""),
        ("gone", {"message": "readlink gone: invalid argument"}, ""),
        ("gone", {"Op": "read", "Err": 5}, "input/output error"),
        ("changed type", {"message": "changed type: bad message"}, "changed type: bad message"),
        ("photos", {"Op": "read", "Err": 22}, "invalid argument"),
        ("photos", {}, "restic gave no reason"),
        ("caf\ufffd", {}, "restic gave no reason"),
    ],
)
async def test_read_error_is_told_from_vanished_item(volume, name, cause, reason):
    for item in (f"_data/{name}", str(volume / name)):
        found = await unread(ReadErrors(volume), item, cause)
        assert found == (reason and f"{volume / name} ({reason})")


async def test_directory_that_was_created_again_is_no_error(volume):
    errors = ReadErrors(volume)
    (volume / "photos").rmdir()
    (volume / "photos").mkdir()
    assert await unread(errors, "_data/photos", {}) == ""


async def test_directory_that_only_got_a_new_file_is_an_error(volume):
    errors = ReadErrors(volume)
    (volume / "photos" / "new").touch()
    assert "photos" in await unread(errors, "_data/photos", {})


async def test_link_in_place_of_a_parent_is_not_followed(volume):
    (volume / "parent").symlink_to("/")
    assert await unread(ReadErrors(volume), "_data/parent/etc", {}) == ""


async def test_errors_of_the_size_estimate_do_not_count(volume):
    errors = ReadErrors(volume)
    assert await unread(errors, "_data/photos", {"Err": 5}, during="scan") == ""
    assert errors.count == 0


@pytest.mark.root
@pytest.mark.parametrize(("number", "fails"), [(5, True), (2, False)])
async def test_first_error_counts_however_many_follow(volume, monkeypatch, number, fails):
    def error(item, number):
        return json.dumps({"error": {"Err": number}, "during": "archival", "item": item})

    summary = {"snapshot_id": "abc", "total_bytes_processed": 1, "data_added": 1}
    script = f"""echo '{error("_data/first", number)}' >&2
        yes '{error("_data/temporary", 2)}' | head -n 5000 >&2
        echo '{json.dumps(summary)}'; exit 3"""
    write_program(volume.parent / "bin" / "restic", script)
    monkeypatch.setenv("PATH", str(volume.parent / "bin"), prepend=os.pathsep)
    saving = save_files(Restic("unused", "key", volume.parent), volume, {})
    if fails:
        with pytest.raises(FailedPrecondition, match=r"_data/first \(input/output error\)"):
            await saving
    else:
        assert (await saving).snapshot_id == "abc"
