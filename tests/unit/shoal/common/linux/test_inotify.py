"""Watching files: one inotify instance, and each watcher gets only its own events."""

import asyncio
import os
from pathlib import Path

import pytest

from shoal.common.linux.inotify import CREATE, MODIFY, MOVED_TO, Inotify


def instances() -> int:
    found = 0
    for number in os.listdir("/proc/self/fd"):
        try:
            found += os.readlink(f"/proc/self/fd/{number}") == "anon_inode:inotify"
        except FileNotFoundError:
            continue  # the listing's own
    return found


async def told(changed: asyncio.Event) -> bool:
    """Whether the event is set within 0.1 s; clears it."""
    try:
        async with asyncio.timeout(0.1):
            await changed.wait()
    except TimeoutError:
        return False
    changed.clear()
    return True


async def test_change_wakes_only_the_watcher_of_that_directory(tmp_path: Path) -> None:
    one, two = tmp_path / "one", tmp_path / "two"
    one.mkdir()
    two.mkdir()
    inotify = Inotify()
    with inotify.watch(one, CREATE) as first, inotify.watch(two, CREATE) as second:
        (one / "file").touch()
        assert await told(first)
        assert not await told(second)


async def test_watchers_of_one_directory_have_independent_masks(
    tmp_path: Path,
) -> None:
    inotify = Inotify()
    with inotify.watch(tmp_path, CREATE) as created:
        with inotify.watch(tmp_path, MODIFY) as modified:
            (tmp_path / "file").write_text("text")
            assert await told(created)
            assert await told(modified)
            (tmp_path / "file").write_text("more")
            assert not await told(created)
            assert await told(modified)
        (tmp_path / "other").touch()
        assert await told(created)


async def test_watchers_share_one_instance_that_closes_with_the_last(tmp_path: Path) -> None:
    inotify = Inotify()
    before = instances()
    with inotify.watch(tmp_path, CREATE):
        with inotify.watch(tmp_path, MODIFY), inotify.watch(tmp_path.parent, MOVED_TO):
            assert instances() == before + 1
        assert instances() == before + 1
    assert instances() == before


async def test_watching_missing_path_raises_without_leak(tmp_path: Path) -> None:
    inotify = Inotify()
    before = instances()
    with (
        pytest.raises(FileNotFoundError),
        inotify.watch(tmp_path / "absent", CREATE),
    ):
        raise AssertionError("watched")
    assert instances() == before


async def test_a_directory_may_vanish_while_it_is_watched(tmp_path: Path) -> None:
    inotify = Inotify()
    gone = tmp_path / "gone"
    gone.mkdir()
    with inotify.watch(tmp_path, CREATE) as changed:
        with inotify.watch(gone, CREATE):
            gone.rmdir()
        gone.mkdir()
        assert await told(changed)
        with inotify.watch(gone, CREATE) as again:
            (gone / "file").touch()
            assert await told(again)
