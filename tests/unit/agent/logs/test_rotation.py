"""Log rotation: what remains, compressed or not, and what a follower sees."""

import asyncio
import errno
import gzip
import os
from pathlib import Path

import pytest

from agent.logs import rotation
from agent.logs.lines import STDERR
from agent.logs.query import LogQuery
from agent.logs.reader import LogReader
from agent.logs.rotation import Rotation, Rotator
from shoal.common.aio.concurrent import alongside
from shoal.common.aio.waiting import wait_until_readable
from shoal.common.linux.inotify import Inotify
from tests.polling import until
from tests.unit.agent.logs.writing import Record, err, out, part, plainly, read, write


def rotator(directory: Path, *, max_files: int, compress: bool = False) -> Rotator:
    policy = Rotation(max_size=1, max_files=max_files, compress=compress)
    return Rotator(directory, directory, policy, Inotify())


async def shown(directory: Path) -> list[str]:
    return [text for _, _, text in await read(directory, LogQuery())]


async def test_line_whose_start_was_rotated_away_is_dropped(tmp_path: Path) -> None:
    rotating = rotator(tmp_path, max_files=2)
    write(tmp_path / "log", [err(0, "whole"), part(0, "lo")])
    await rotating.rotate()
    write(tmp_path / "log", [part(1, "ng li"), err(1, "other")])
    assert await shown(tmp_path) == ["whole\n", "other\n", "long li"]
    await rotating.rotate()  # drops what holds "lo"
    write(tmp_path / "log", [out(2, "ne"), out(2, "next")])
    assert await shown(tmp_path) == ["other\n", "next\n"]
    await rotating.rotate()
    write(tmp_path / "log", [out(3, "last")])
    assert await shown(tmp_path) == ["next\n", "last\n"]


async def test_full_disk_postpones_rotation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """conmon would exit if it could not open a new file."""
    monkeypatch.setattr(rotation, "_RETRY_SECONDS", 0.01)
    full, tried = asyncio.Event(), asyncio.Event()

    def check(directory: Path) -> None:
        if full.is_set():
            tried.set()
            raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(rotation, "_check_free_space", check)
    full.set()
    write(tmp_path / "log", [out(0, "kept")])
    async with asyncio.TaskGroup() as group:
        running = group.create_task(rotator(tmp_path, max_files=2).run())
        async with asyncio.timeout(10):
            await tried.wait()
            assert (tmp_path / "log").exists()
            full.clear()
            await until((tmp_path / "log.1").exists)
        running.cancel()
    assert await shown(tmp_path) == ["kept\n"]


async def test_compressed_files_are_read_like_plain_ones(tmp_path: Path) -> None:
    rotating = rotator(tmp_path, max_files=4, compress=True)
    records = list[Record]()
    for run in range(3):
        some = [out(run * 9000 + n, f"{'x' * 400} {n}") for n in range(1, 6000)]
        some = [err(run * 9000, "ended"), *some, part(run * 9000 + 8000, "begun, ", STDERR)]
        records += some
        write(tmp_path / "log", some)
        if run < 2:
            await rotating.rotate()
            write(tmp_path / "log", [])  # conmon reopens the file
            await asyncio.to_thread(rotating.clean_up)
    first = gzip.decompress((tmp_path / "log.2.gz").read_bytes())
    assert first == b"".join(record.data for record in records[:6001])
    for query in (
        LogQuery(),
        LogQuery(tail=1),
        LogQuery(tail=9000),
        LogQuery(since=records[4000].time, until=records[7000].time),
        LogQuery(until=records[3000].time, tail=5),
    ):
        assert await read(tmp_path, query) == plainly(records, query), query


@pytest.mark.parametrize("compress", [False, True])
async def test_follower_misses_no_line_across_rotations(tmp_path: Path, compress: bool) -> None:
    rotating, ended = rotator(tmp_path, max_files=9, compress=compress), asyncio.Event()
    write(tmp_path / "log", [out(0, "0")])
    with LogReader(Inotify()) as logs:
        lines = logs.lines(tmp_path, LogQuery(follow=True), ended)
        found = [(await anext(lines)).data]
        for number in range(1, 5):
            await rotating.rotate()
            write(tmp_path / "log", [out(number, str(number))])
            await asyncio.to_thread(rotating.clean_up)
        ended.set()
        found += [line.data async for line in lines]
    assert found == [b"%d\n" % number for number in range(5)]


async def test_last_file_is_kept_if_no_new_one_is_written(tmp_path: Path) -> None:
    write(tmp_path / "log", [out(0, "last words")])
    await rotator(tmp_path, max_files=1).rotate()
    assert await shown(tmp_path) == ["last words\n"]


async def test_interrupted_rotation_is_completed_with_one_reopening(tmp_path: Path) -> None:
    write(tmp_path / "log.2", [out(0, "surplus")])
    write(tmp_path / "log.1", [out(1, "kept")])
    os.mkfifo(tmp_path / "ctl")
    with (tmp_path / "ctl").open("r+b", buffering=0) as control:
        async with asyncio.timeout(10), alongside(rotator(tmp_path, max_files=2).run()):
            await wait_until_readable(control.fileno())
        async with alongside(rotator(tmp_path, max_files=2).run()):  # conmon is slow
            await asyncio.sleep(0.05)
            assert control.read(100) == b"2 0 0\n"
            (tmp_path / "log.tmp").touch()
            (tmp_path / "log.tmp").rename(tmp_path / "log")
            await until(lambda: not (tmp_path / "log.2").exists())
    assert await shown(tmp_path) == ["kept\n"]


async def test_interrupted_renaming_deletes_no_file_early(tmp_path: Path) -> None:
    write(tmp_path / "log.2", [out(0, "old")])
    write(tmp_path / "log", [out(1, "new")])
    await rotator(tmp_path, max_files=3).rotate()
    assert await shown(tmp_path) == ["old\n", "new\n"]


@pytest.mark.parametrize("is_removed", [False, True])
async def test_slow_follower_gets_each_line_once_if_container_exits_during_rotation(
    tmp_path: Path, is_removed: bool
) -> None:
    rotating, ended = rotator(tmp_path, max_files=9), asyncio.Event()
    write(tmp_path / "log", [out(0, "0")])
    with LogReader(Inotify()) as logs:
        lines = logs.lines(tmp_path, LogQuery(follow=True), ended)
        found = [(await anext(lines)).data]
        for number in (1, 2):
            await rotating.rotate()
            write(tmp_path / "log", [out(number, str(number))])
        await rotating.rotate()  # conmon has exited, and opens no new file
        if is_removed:
            found += [(await anext(lines)).data, (await anext(lines)).data]
            (tmp_path / "log.1").unlink()  # a removal deletes the files in any order
        ended.set()
        found += [line.data async for line in lines]
    assert found == [b"0\n", b"1\n", b"2\n"]


@pytest.mark.parametrize(("max_files", "compress"), [(1, False), (3, False), (3, True)])
async def test_follower_whose_file_was_deleted_gets_the_rest_if_container_exits_during_rotation(
    tmp_path: Path, max_files: int, compress: bool
) -> None:
    rotating, ended = rotator(tmp_path, max_files=max_files, compress=compress), asyncio.Event()
    write(tmp_path / "log", [out(0, "0")])
    with LogReader(Inotify()) as logs:
        lines = logs.lines(tmp_path, LogQuery(follow=True), ended)
        await anext(lines)
        for number in range(1, 5):
            await rotating.rotate()
            write(tmp_path / "log", [out(number, str(number))])
            rotating.clean_up()
        await rotating.rotate()  # conmon has exited, and opens no new file
        ended.set()
        found = [line.data.decode() async for line in lines]
    assert found == await shown(tmp_path)
    assert found[-1] == "4\n"
