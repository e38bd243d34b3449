"""Image garbage collection when the disk fills up."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agent.build.builder.cache.mounts import CacheMounts
from agent.engine.events import EventBus
from agent.image_cleanup.garbage_collection import (
    CACHE_AGE,
    MIN_AGE,
    ImageGarbageCollector,
    disk_usage_percent,
)
from agent.image_cleanup.removal import ImageRemoval
from agent.images.on_disk.settings import ImageSettings
from agent.images.store import ImageStore
from tests.unit.agent.images.crafting import docker_archive, entry, pieces, sha, tar
from tests.unit.shoal.common.trusted import FixedClock

pytestmark = pytest.mark.root


class Host:
    """An image store on a disk whose usage the test controls."""

    def __init__(self, root: Path) -> None:
        self.clock = FixedClock(datetime(2026, 1, 1, tzinfo=UTC))
        self.store = ImageStore(root, self.clock, ImageSettings(platform="linux/amd64"))
        self.events = EventBus(self.clock)
        self.percent = 90.0
        self.each = 4.0
        self.removal = ImageRemoval(self.store, self.events)
        self.caches = CacheMounts(root.with_name("caches"), self.clock)
        self.collector = ImageGarbageCollector(
            self.store, self.removal, self.caches, self.clock, 85, self.full
        )

    def full(self) -> float:
        gone = [event for event in self.events.past() if event.action == "delete"]
        return self.percent - self.each * len(gone)

    async def have(self, name: str, *, pulled: bool = True) -> str:
        """Add a distinct image, pulled or local-only, and return its ID."""
        archive = docker_archive(tar(entry(name, name.encode())), tags=(f"{name}:1",))
        [loaded] = await self.store.load(pieces(archive))
        if pulled:
            digest = f"docker.io/library/{name}@{sha(name.encode())}"
            tag = f"docker.io/library/{name}:1"
            await self.store.add_names(loaded.image.id, (tag,), (digest,))
        self.clock.time += timedelta(seconds=1)
        return loaded.image.id

    def names(self) -> set[str]:
        return {tag for image in self.store.list() for tag in image.repo_tags}


@pytest.fixture
async def host(tmp_path: Path) -> Host:
    made = Host(tmp_path / "images")
    await made.store.open()
    await made.caches.open()
    return made


async def test_oldest_images_are_deleted_until_there_is_enough_space(host: Host) -> None:
    for name in ("a", "b", "c", "d", "e"):
        await host.have(name)
    host.clock.time += MIN_AGE
    await host.collector.check()
    assert host.names() == {"d:1", "e:1"}
    assert host.full() == 78


async def test_nothing_is_deleted_below_the_threshold(host: Host) -> None:
    await host.have("a")
    host.clock.time += MIN_AGE
    host.percent = 84.0
    await host.collector.check()
    assert host.names() == {"a:1"}


async def test_used_recent_and_local_only_images_are_kept(host: Host) -> None:
    await host.have("own", pulled=False)
    host.store.acquire(await host.have("used"), "container", lambda: False)
    await host.have("free")
    host.clock.time += MIN_AGE
    await host.have("young")
    await host.collector.check()
    assert host.names() == {"own:1", "used:1", "young:1"}


async def test_pulled_image_with_a_local_tag_is_kept(
    host: Host,
) -> None:
    await host.store.tag(await host.have("pulled"), "pulled:last-good")
    host.clock.time += MIN_AGE
    await host.collector.check()
    assert host.names() == {"pulled:1", "pulled:last-good"}


async def test_build_caches_not_used_recently_are_deleted(host: Host) -> None:
    async def leave_empty(directory: Path) -> None:
        """Do nothing."""

    for key in ("old", "recent"):
        host.clock.time += CACHE_AGE
        async with host.caches.use(key, key, "shared", leave_empty):
            pass
    await host.collector.check()
    assert [cache.description for cache in await host.caches.usage()] == ["recent"]


def test_disk_usage_is_a_percentage(tmp_path: Path) -> None:
    assert 0 < disk_usage_percent(tmp_path) <= 100
