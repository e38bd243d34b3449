"""`shoal cp --backup`, with a substitute for the manager."""

import argparse
from contextlib import asynccontextmanager
from types import SimpleNamespace
from urllib.parse import quote

import msgspec
import pytest

from shoal.cli.cp import command
from shoal.cli.cp.packing import pack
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


async def test_copy_from_a_backup_into_a_service_is_refused_with_both_commands():
    with pytest.raises(InvalidArgument) as refused:
        await copy(Manager(), "--app", "shop", "web:/uploads/my logo.png", "web:/uploads/")
    assert str(refused.value).split("`")[1::2] == [
        "shoal cp --app shop --backup latest 'web:/uploads/my logo.png' .",
        "shoal cp --app shop './my logo.png' web:/uploads/",
    ]
