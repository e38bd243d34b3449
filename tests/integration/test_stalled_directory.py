"""A backup directory on a stalled share delays only its own users, and is a problem."""

import asyncio
import gc
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from shoal.common.backup import directory_process
from shoal.common.backup.directory_process import DirectoryProcess, silent_directories
from shoal.common.backup.storage import open_storage
from shoal.common.clock import SystemClock
from shoal.common.host import share_watch
from shoal.common.host.host_problems import HostProblems
from shoal.model.cluster_backups import Credentials, Destination
from shoal.model.errors import FailedPrecondition
from tests.polling import until
from tests.servers.stallable_share import StallableShare, stallable_share

pytestmark = [pytest.mark.root, pytest.mark.timeout(120)]


@pytest.fixture
def share(tmp_path: Path) -> Iterator[StallableShare]:
    with stallable_share(tmp_path) as found:
        yield found


def opened(path: Path):
    destination, credentials = Destination(location=str(path)), Credentials(passphrase="p")
    return open_storage(destination, credentials, SystemClock(), in_daemon=True)


async def chunks(*parts: bytes) -> AsyncIterator[bytes]:
    for part in parts:
        yield part


def helpers() -> list[object]:
    """Return the directories' processes that have not exited."""
    found = (item for item in gc.get_objects() if type(item) is DirectoryProcess)
    return [process for process in found if not process._exited.done()]


async def test_files_are_written_read_listed_and_deleted_by_the_child(tmp_path: Path) -> None:
    content = bytes(range(256)) * 10_000
    async with opened(tmp_path) as storage:
        await storage.write("a/b\udcff", chunks(content, b"end"))
        assert b"".join([c async for c in storage.read("a/b\udcff", 5)]) == content[5:] + b"end"
        assert await storage.sizes("a/") == {"a/b\udcff": len(content) + 3}
        assert await storage.folders("") == await storage.names("") == ["a"]
        with pytest.raises(FailedPrecondition, match="is a directory, link or device"):
            await storage.write("a", chunks(b"x"))
        await storage.delete("a/b\udcff")
        with pytest.raises(FailedPrecondition, match="No such file") as missing:
            await anext(storage.read("a/b\udcff"))
        assert isinstance(missing.value.__cause__, FileNotFoundError)


@pytest.mark.slow
async def test_stalled_write_blocks_neither_threads_nor_programs_nor_its_cancellation(
    share: StallableShare,
) -> None:
    stalled = asyncio.Event()

    async def content() -> AsyncIterator[bytes]:
        yield bytes(1 << 20)
        await until(lambda: list(share.files.iterdir()), seconds=60)
        share.stall()
        stalled.set()
        yield bytes(1 << 20)

    async def write() -> None:
        async with opened(share.path) as storage:
            await storage.write("file", content())

    async with (
        asyncio.timeout(60),
        opened(share.path) as storage,
        asyncio.TaskGroup() as group,
    ):
        users = [group.create_task(write())]
        await stalled.wait()
        users += (group.create_task(storage.names("")) for _ in range(40))
        await asyncio.sleep(0)
        assert await asyncio.to_thread(int, "1") == 1
        assert await (await asyncio.create_subprocess_exec("true")).wait() == 0
        for user in users:
            user.cancel()
    assert list(share.files.iterdir())
    share.resume()
    await until(lambda: not helpers(), seconds=60)
    assert not list(share.files.iterdir())


@pytest.mark.slow
async def test_call_fails_and_directory_is_silent_until_it_responds(
    share: StallableShare, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(directory_process, "_TICK_SECONDS", 0.02)
    share.stall()
    for _ in range(2):
        async with opened(share.path) as storage:
            with pytest.raises(FailedPrecondition, match=r"share/file: .* does not respond"):
                await anext(storage.read("file"))
        assert silent_directories() == [share.path]
    share.resume()
    await until(lambda: not helpers(), seconds=60)
    assert not silent_directories()


@pytest.mark.slow
async def test_stalled_share_is_a_problem_until_it_responds(
    share: StallableShare, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(share_watch, "_CHECK_SECONDS", 0.2)
    problems = HostProblems(tmp_path)

    async def used() -> set[Path]:
        return {share.path, share.files, share.files / "not yet created"}

    async with asyncio.TaskGroup() as group:
        watch = group.create_task(
            share_watch.watch_shares(problems, share_watch.FOR_BACKUPS, used)
        )
        share.stall()
        await until(problems.all, seconds=60)
        assert [problem.id for problem in problems.all()] == [f"share/backups{share.path}"]
        share.resume()
        await until(lambda: not problems.all(), seconds=60)
        watch.cancel()
