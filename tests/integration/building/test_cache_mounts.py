"""Cache mounts on a real disk: sharing, locking and persistence."""

import asyncio
import os
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from agent.build.builder.cache.mounts import CacheMounts
from agent.build.builder.cache.pruning import PruneRules
from shoal.common.clock import SystemClock
from shoal.model.dockerfile.run_options import Sharing


async def nothing(directory: Path) -> None:
    """Leave a new cache empty."""


@pytest.fixture
async def caches(tmp_path: Path) -> CacheMounts:
    return await CacheMounts(tmp_path / "caches", SystemClock()).open()


async def used(caches: CacheMounts, *sharing: Sharing) -> list[Path]:
    """Return the directories that steps with the same key get at the same time."""
    async with AsyncExitStack() as stack:
        return [
            await stack.enter_async_context(caches.use("k", "text", mode, nothing))
            for mode in sharing
        ]


async def test_steps_share_a_cache_or_get_their_own(caches: CacheMounts) -> None:
    first, second, third = await used(caches, "shared", "shared", "private")
    assert first == second != third
    assert set(await used(caches, "private", "private")) == {first, third}
    assert len(set(await used(caches, "private", "shared", "shared"))) == 2
    assert len(await caches.usage()) == 2


async def test_a_locked_cache_has_one_user_at_a_time(caches: CacheMounts) -> None:
    running, most = 0, 0

    async def step() -> None:
        nonlocal running, most
        async with caches.use("k", "text", "locked", nothing):
            running += 1
            most = max(most, running)
            await asyncio.sleep(0.01)
            running -= 1

    async with asyncio.TaskGroup() as group:
        for _ in range(5):
            group.create_task(step())
    assert most == 1
    [usage] = await caches.usage()
    assert (usage.usage_count, usage.in_use) == (5, False)


async def test_a_cache_survives_a_restart(caches: CacheMounts, tmp_path: Path) -> None:
    async with caches.use("k", "text", "shared", nothing) as directory:
        (directory / "file").write_text("kept")
    (tmp_path / "caches" / "half.unfinished").mkdir()
    again = await CacheMounts(tmp_path / "caches", SystemClock()).open()
    async with again.use("k", "text", "shared", nothing) as directory:
        assert (directory / "file").read_text() == "kept"
    assert len(os.listdir(tmp_path / "caches")) == 1


async def test_only_unused_caches_are_removed(caches: CacheMounts, tmp_path: Path) -> None:
    async with caches.use("a", "text", "shared", nothing) as directory:
        (directory / "link").symlink_to(tmp_path)
        (directory / "file").write_bytes(b"12345")
    async with caches.use("b", "text", "shared", nothing) as directory:
        (directory / "file").touch()
        [removed] = await caches.prune(PruneRules())
        assert removed.size >= 5
        assert (directory / "file").exists()
    assert len(await caches.usage()) == len(os.listdir(tmp_path / "caches")) == 1


async def test_failed_cache_initialization_leaves_nothing(
    caches: CacheMounts, tmp_path: Path
) -> None:
    async def fail(directory: Path) -> None:
        raise OSError

    with pytest.raises(OSError):  # noqa: PT011 - it is our own
        async with caches.use("k", "text", "shared", fail):
            pass
    assert os.listdir(tmp_path / "caches") == []
