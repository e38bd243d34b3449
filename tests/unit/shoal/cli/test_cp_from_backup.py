"""`shoal cp --backup`, with a substitute for the manager."""

import argparse
import io
import tarfile
from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import AsyncMock
from urllib.parse import quote

import msgspec
import pytest

from shoal.cli.cp import command
from shoal.cli.cp.packing import pack
from shoal.cli.cp.paths import Destination
from shoal.common.engine_http.frames import STDOUT, SYSTEM_ERROR, frame
from shoal.model.api.backup_files import ORIGIN, BackupOrigin
from shoal.model.errors import InvalidArgument, Unavailable
from shoal.model.volumes.copy_progress import CONTENT_SIZE
from tests.builders import START

SAVED = BackupOrigin(
    backup="b", volume="v", node="w1", snapshot="s", taken_at=START, method="", doubt="a\n\x07"
)


class Manager:
    url = "ssh://m1"

    def __init__(self, archive=b"", breaks_at=None, reason=b""):
        self._archive, self._breaks_at = archive, breaks_at
        self._reason = reason

    @asynccontextmanager
    async def download(self, route, query):
        async def chunks():
            yield frame(STDOUT, self._archive[: self._breaks_at])
            if self._reason:
                yield frame(SYSTEM_ERROR, self._reason)
            elif self._breaks_at:
                raise Unavailable("lost the connection")

        headers = {ORIGIN.lower(): quote(msgspec.json.encode(SAVED)), CONTENT_SIZE.lower(): "1"}
        yield SimpleNamespace(headers=headers, body=chunks())


async def copy(manager, *words):
    command.add_arguments(parser := argparse.ArgumentParser())
    arguments = parser.parse_args(["--backup", "latest", *words])
    command._check_sides(arguments)
    return await command._copy(manager, arguments)


@pytest.fixture
def archive(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "note").write_bytes(bytes(200_000))
    data = b"".join(pack("note", "note", pytest.fail))
    (tmp_path / "note").write_text("mine")
    return data


async def test_copy_names_its_backup_and_warns_of_a_doubt_as_text(archive, capsys, tmp_path):
    assert await copy(Manager(archive), "shop/v:/note", ".") == 0
    assert (tmp_path / "note").stat().st_size == 200_000
    named, warning, _ = capsys.readouterr().err.splitlines()
    assert named.startswith("Reading backup b of volume v on w1")
    assert (warning.startswith("warning: this backup may"), warning.isprintable()) == (
        True,
        True,
    )


async def test_broken_stream_fails_and_leaves_no_short_file(archive, tmp_path):
    with pytest.raises(Unavailable, match="the copy is incomplete"):
        await copy(Manager(archive, breaks_at=100_000), "shop/v:/note", ".")
    assert (tmp_path / "note").read_text() == "mine"


async def test_stream_that_breaks_after_a_whole_file_fails_too(archive):
    with pytest.raises(Unavailable, match="the copy is incomplete"):
        await copy(Manager(archive, breaks_at=-1024), "shop/v:/note", ".")


@pytest.mark.parametrize("breaks_at", [100_000, -1024])
async def test_failure_on_the_leader_is_reported_with_its_reason(archive, breaks_at):
    manager = Manager(archive, breaks_at=breaks_at, reason=b"a pack is damaged")
    with pytest.raises(Unavailable, match="incomplete: a pack is damaged"):
        await copy(manager, "shop/v:/note", ".")


@pytest.mark.parametrize("words", [("note", "shop/v:/"), ("-L", "shop/v:/note", ".")])
async def test_copy_into_a_backup_or_through_its_symlink_is_refused(words):
    with pytest.raises(InvalidArgument):
        await copy(Manager(), *words)


class Task:
    """The files of a replica, in which only `/data` exists."""

    has_begun = False

    async def resolve(self, written):
        return Destination(written, written, "directory" if written == "/data" else "missing")

    async def mount_type(self, _path):
        return "volume"

    async def missed_below(self, _path):
        return {}

    async def write(self, directory, archive, *, same_owner):
        data = io.BytesIO(b"".join([chunk async for chunk in archive]))
        with tarfile.open(fileobj=data) as entries:
            self.written = [(f"{directory}/{e.name}", same_owner and e.uid) for e in entries]


@pytest.fixture
def replicas(monkeypatch):
    tasks = {"web.1": Task()}

    async def named():
        return [SimpleNamespace(name=name) for name in tasks]

    service = SimpleNamespace(replicas=named, reach=lambda r, copy: copy(tasks[r.name], r))
    monkeypatch.setattr(command, "service_files", AsyncMock(return_value=service))
    monkeypatch.setattr(command, "qualified_service", AsyncMock(return_value="shop/web"))
    return tasks


def folder() -> bytes:
    top, file = tarfile.TarInfo("up"), tarfile.TarInfo("up/a")
    top.type, top.uid, file.uid, file.size = tarfile.DIRTYPE, 70, 71, 600
    return top.tobuf() + file.tobuf() + bytes(2048)


@pytest.mark.parametrize(
    ("source", "destination", "top"),
    [
        ("up", "/data", "/data/up"),
        ("up", "/data/old", "/data/old"),
        ("up/.", "/data", "/data/."),
    ],
)
async def test_copy_into_a_service_keeps_the_owners(replicas, source, destination, top):
    assert await copy(Manager(folder()), f"shop/v:/{source}", f"shop/web:{destination}") == 0
    assert replicas["web.1"].written == [(top, 70), (f"{top}/a", 71)]


@pytest.mark.parametrize("breaks_at", [1200, -1024])
async def test_broken_copy_into_a_service_fails(replicas, capsys, breaks_at):
    manager = Manager(folder(), breaks_at=breaks_at, reason=b"a pack is damaged")
    assert await copy(manager, "shop/v:/up", "shop/web:/data") == 1
    assert "a pack is damaged" in capsys.readouterr().err


async def test_one_of_several_copies_is_not_written_to_a_service(replicas, monkeypatch):
    monkeypatch.setitem(globals(), "SAVED", msgspec.structs.replace(SAVED, other_copies=("2",)))
    assert await copy(Manager(folder()), "shop/v:/up", "shop/web:/data") == 1
    assert not hasattr(replicas["web.1"], "written")
