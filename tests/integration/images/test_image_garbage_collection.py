"""A disk that fills: which images go, and which never do."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from agent.build.builder.cache_mounts import CacheMounts
from agent.engine.events import EventBus
from agent.image_cleanup.garbage_collection import (
    CACHE_AGE,
    MIN_AGE,
    ImageGarbageCollector,
    disk_usage_percent,
)
from agent.image_cleanup.removal import ImageRemoval
from agent.images.settings import ImageSettings
from agent.images.store import ImageStore
from tests.unit.agent.images.crafting import docker_archive, entry, pieces, sha, tar
from tests.unit.shoal.common.trusted import FixedClock

pytestmark = pytest.mark.root


class Host:
    """A store with images, on a disk that is as full as the test says."""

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
        """An image of its own, which a registry has or nobody else; its id."""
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


async def test_the_oldest_go_until_there_is_room(host: Host) -> None:
    for name in ("a", "b", "c", "d", "e"):
        await host.have(name)
    host.clock.time += MIN_AGE
    await host.collector.check()
    assert host.names() == {"d:1", "e:1"}
    assert host.full() == 78


async def test_a_disk_with_room_keeps_all(host: Host) -> None:
    await host.have("a")
    host.clock.time += MIN_AGE
    host.percent = 84.0
    await host.collector.check()
    assert host.names() == {"a:1"}


async def test_what_is_needed_young_or_nowhere_else_stays(host: Host) -> None:
    await host.have("own", pulled=False)
    host.store.acquire(await host.have("used"), "container", lambda: False)
    await host.have("free")
    host.clock.time += MIN_AGE
    await host.have("young")
    await host.collector.check()
    assert host.names() == {"own:1", "used:1", "young:1"}


async def test_a_pulled_image_stays_while_it_has_a_name_that_no_registry_knows(
    host: Host,
) -> None:
    await host.store.tag(await host.have("pulled"), "pulled:last-good")
    host.clock.time += MIN_AGE
    await host.collector.check()
    assert host.names() == {"pulled:1", "pulled:last-good"}


async def test_caches_go_that_no_build_has_used_lately(host: Host) -> None:
    async def leave_empty(directory: Path) -> None:
        """Do nothing."""

    for key in ("old", "recent"):
        host.clock.time += CACHE_AGE
        async with host.caches.use(key, key, "shared", leave_empty):
            pass
    await host.collector.check()
    assert [each.description for each in await host.caches.usage()] == ["recent"]


def test_how_full_a_disk_is(tmp_path: Path) -> None:
    assert 0 < disk_usage_percent(tmp_path) <= 100
