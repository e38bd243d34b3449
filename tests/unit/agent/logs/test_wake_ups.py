"""A busy log is checked in batches, a silent one never, and neither hides a line."""

import asyncio
import errno
import threading
from collections.abc import Iterator
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest

from agent.logs import reader
from agent.logs.query import LogQuery
from agent.logs.reader import LogReader
from agent.logs.rotation import Rotation, Rotator
from agent.logs.watch import Pace
from shoal.common.aio.concurrent import alongside
from shoal.common.linux.inotify import Inotify
from tests.polling import until
from tests.unit.agent.logs.writing import out, write

FOLLOW = LogQuery(follow=True)


def count_calls(monkeypatch: pytest.MonkeyPatch, owner: type, name: str) -> list[None]:
    calls, original = list[None](), getattr(owner, name)

    def counted(*arguments: Any) -> Any:
        calls.append(None)
        return original(*arguments)

    monkeypatch.setattr(owner, name, counted)
    return calls


def make_batches_endless(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader, "_BATCH_SECONDS", 3600)
    monkeypatch.setattr(reader, "_BATCH_BYTES", 1 << 40)


async def write_steadily(directory: Path, numbers: range) -> None:
    for number in numbers:
        write(directory / "log", [out(number, str(number))])
        await asyncio.sleep(0.001)


def is_watched(path: Path) -> bool:
    """Whether the kernel reports the writes to a file to this process."""
    for descriptor in Path("/proc/self/fd").iterdir():
        if descriptor.is_symlink() and descriptor.readlink().name == "anon_inode:inotify":
            watches = Path("/proc/self/fdinfo", descriptor.name).read_text()
            if f" ino:{path.stat().st_ino:x} " in watches:
                return True
    return False


def polling_threads() -> list[str]:
    return [thread.name for thread in threading.enumerate() if "log size" in thread.name]


def rotate(directory: Path) -> None:
    """Rotate as with `max-file=1`: the old file is deleted."""
    (directory / "log.tmp").touch()
    (directory / "log.tmp").replace(directory / "log")


class Follower:
    """Collects the numbers in a log."""

    def __init__(self, logs: LogReader, directory: Path) -> None:
        self.ended = asyncio.Event()
        self.numbers = list[int]()
        self.lines = logs.lines(directory, FOLLOW, self.ended)

    async def run(self) -> None:
        async for line in self.lines:
            self.numbers.append(int(line.data))

    async def has(self, count: int) -> None:
        await until(lambda: self.numbers == list(range(count)))


@pytest.fixture
def follower(tmp_path: Path) -> Iterator[Follower]:
    (tmp_path / "log").touch()
    with LogReader(Inotify()) as logs:
        yield Follower(logs, tmp_path)


@pytest.mark.parametrize(
    ("gap", "size", "is_polled"),
    [(0.002, 100, True), (0.1, 100, False), (0.0001, 8192, False)],
    ids=["busy", "slow", "burst"],
)
def test_only_frequent_small_writes_are_polled(gap: float, size: int, is_polled: bool) -> None:
    pace = Pace(polls_a_write=1)
    decisions = [pace.should_poll(n * gap, n * size, 0.05) for n in range(100)]
    assert not decisions[0]
    assert set(decisions[20:]) == {is_polled}


async def test_steady_log_is_rotated_by_the_write_that_reaches_the_limit(
    tmp_path: Path,
) -> None:
    policy, log = Rotation(max_size=50 << 20, max_files=2), tmp_path / "log"
    log.touch()
    async with alongside(Rotator(tmp_path, tmp_path, policy, Inotify()).run()):
        await write_steadily(tmp_path, range(30))
        with log.open("ab") as file:
            file.truncate(policy.max_size)
        await until((tmp_path / "log.1").exists)


async def test_writes_far_below_the_limit_do_not_wake_the_rotator(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wake_ups = count_calls(monkeypatch, Inotify, "_read")
    (tmp_path / "log").touch()
    rotator = Rotator(tmp_path, tmp_path, Rotation(max_size=1 << 30), Inotify())
    async with alongside(rotator.run()):
        await write_steadily(tmp_path, range(200))
    assert len(wake_ups) < 60
    await until(lambda: not polling_threads())


async def test_silent_log_is_not_checked_and_rotates_at_the_next_burst(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    checks = count_calls(monkeypatch, Rotator, "_do_what_is_due")
    policy, log = Rotation(max_size=20 << 20, max_files=2), tmp_path / "log"
    log.touch()
    async with alongside(Rotator(tmp_path, tmp_path, policy, Inotify()).run()):
        await write_steadily(tmp_path, range(30))
        await until(lambda: is_watched(log) and not polling_threads())
        await asyncio.sleep(0.05)
        checks.clear()
        await asyncio.sleep(0.1)
        assert not checks
        with log.open("ab") as file:
            file.truncate(policy.max_size)
        await until((tmp_path / "log.1").exists)


async def test_each_write_near_the_limit_wakes_the_rotator(tmp_path: Path) -> None:
    (tmp_path / "log").touch()
    rotator = Rotator(tmp_path, tmp_path, Rotation(max_size=500_000), Inotify())
    async with alongside(rotator.run()):
        await until(lambda: is_watched(tmp_path / "log"))
        for number in range(30):
            write(tmp_path / "log", [out(number, "line")])
            await asyncio.sleep(0)
            assert is_watched(tmp_path / "log")


async def test_follower_of_busy_log_reads_in_batches_and_gets_the_end_at_once(
    tmp_path: Path, follower: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_batches_endless(monkeypatch)
    reads = count_calls(monkeypatch, reader._LogCursor, "read_block")
    async with alongside(follower.run()):
        await write_steadily(tmp_path, range(200))
        follower.ended.set()
        await follower.has(200)
    assert len(reads) < 60


async def test_line_after_silence_waits_for_no_batch(
    tmp_path: Path, follower: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with alongside(follower.run()):
        await write_steadily(tmp_path, range(30))
        await follower.has(30)
        await until(lambda: is_watched(tmp_path / "log"))
        make_batches_endless(monkeypatch)
        await write_steadily(tmp_path, range(30, 31))
        await follower.has(31)


async def test_rotation_ends_the_pause_of_a_follower(
    tmp_path: Path, follower: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_batches_endless(monkeypatch)
    async with alongside(follower.run()):
        await write_steadily(tmp_path, range(30))
        rotate(tmp_path)
        await follower.has(30)


async def test_follower_watches_each_new_file(tmp_path: Path, follower: Follower) -> None:
    (tmp_path / "log").unlink()  # the container has not started yet
    async with alongside(follower.run()):
        for number in range(4):
            await asyncio.sleep(0.02)
            write(tmp_path / "log", [out(number, str(number))])
            await follower.has(number + 1)
            rotate(tmp_path)


async def test_follower_that_lags_by_one_file_loses_no_line(
    tmp_path: Path, follower: Follower
) -> None:
    write(tmp_path / "log", [out(0, "0")])
    async with aclosing(follower.lines) as lines:
        found = [await anext(lines)]
        write(tmp_path / "log", [out(1, "1")])
        for number in (2, 3):
            rotate(tmp_path)
            write(tmp_path / "log", [out(number, str(number))])
            found.append(await anext(lines))
        follower.ended.set()
        found += [line async for line in lines]
    assert [int(line.data) for line in found] == [0, 1, 2, 3]


async def test_rotator_without_a_free_thread_watches_each_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    policy, log = Rotation(max_size=1 << 30), tmp_path / "log"
    log.touch()
    monkeypatch.setattr(threading.Thread, "start", refuse)
    async with alongside(Rotator(tmp_path, tmp_path, policy, Inotify()).run()):
        await write_steadily(tmp_path, range(40))
        await until(lambda: is_watched(log))


async def test_log_is_rotated_and_followed_after_others_have_used_up_the_watches(
    tmp_path: Path, follower: Follower, monkeypatch: pytest.MonkeyPatch
) -> None:
    policy, log, add = Rotation(max_size=10_000, max_files=2), tmp_path / "log", Inotify._add

    def add_no_new_path(watches: Inotify, path: Path, watcher: Any) -> int:
        if path != tmp_path:
            raise OSError(errno.ENOSPC, "No space left on device")
        return add(watches, path, watcher)

    monkeypatch.setattr(Inotify, "_add", add_no_new_path)
    rotator = Rotator(tmp_path, tmp_path, policy, Inotify())
    async with alongside(rotator.run()), alongside(follower.run()):
        for number in range(3):
            write(log, [out(number, str(number))])
            await follower.has(number + 1)
        write(log, [out(3, "3".ljust(policy.max_size))])
        await until((tmp_path / "log.1").exists)
        await follower.has(4)
