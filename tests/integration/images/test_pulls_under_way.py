"""Pulling an image from a peer that is still pulling it."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from agent.images.on_disk.settings import ImageSettings
from agent.images.registry.endpoints import Endpoint, Peers
from agent.images.store import ImageStore
from shoal.common.clock import SystemClock
from tests.integration.agent.cluster import Lab
from tests.integration.images.small_registry import Registry
from tests.integration.images.test_sharing import peer
from tests.polling import until
from tests.unit.agent.images.crafting import entry, oci_image, sha, tar

pytestmark = pytest.mark.root

LAYER = tar(entry("large", random.Random(1).randbytes(5_000_000)))


class Line:
    """A chain of hosts: each pulls from the previous one, the first from a registry."""

    def __init__(self, registry: Registry, pinned: str, stores: list[ImageStore]) -> None:
        self.registry = registry
        self.pinned = pinned
        self.stores = stores
        self.endpoints: list[Endpoint] = []

    async def pull(self, number: int) -> None:
        peers = Peers(endpoints=tuple(self.endpoints[number - 1 : number]))
        await self.stores[number].pull(self.pinned, peers=peers)


@pytest.fixture
async def line(tmp_path: Path) -> AsyncIterator[Line]:
    lab, registry = Lab(), Registry()
    manifest, registry.blobs = oci_image(LAYER)
    registry.put("1", manifest)
    stores = [
        ImageStore(tmp_path / name, SystemClock(), ImageSettings(retry_seconds=0.01))
        for name in ("first", "second", "third")
    ]
    async with AsyncExitStack() as stack:
        address = await stack.enter_async_context(registry.serving())
        made = Line(registry, f"{address}/x@{sha(manifest)}", stores)
        for store in stores:
            await store.open()
            host = peer(store, lab, "host", "me", soon=made.pinned)
            made.endpoints.append(await stack.enter_async_context(host))
        yield made


async def test_registry_serves_each_layer_only_once(line: Line) -> None:
    async with asyncio.TaskGroup() as group:
        for number in (2, 1, 0):  # downstream hosts start before the first one
            group.create_task(line.pull(number))
            await asyncio.sleep(0.05)
    assert line.registry.asked["GET blob"] == 2  # the configuration and the layer
    assert [len(store.list()) for store in line.stores] == [1, 1, 1]


async def test_pull_resumes_from_registry_when_peer_stops(line: Line) -> None:
    stopped = asyncio.Event()
    line.registry.breaks, line.registry.has_arrived = 1, stopped.is_set
    async with asyncio.TaskGroup() as group:
        first = group.create_task(line.pull(0))
        second = group.create_task(line.pull(1))
        unfinished = line.stores[1].puller.under_way
        await until(
            lambda: [
                file.path.stat().st_size
                for file in unfinished._files.values()
                if file.path.exists()
            ],
            lambda sizes: any(size > 1 << 20 for size in sizes),
            seconds=None,
            pause=0.01,
        )
        first.cancel()
        stopped.set()
        async with asyncio.timeout(20):
            await second
    assert len(line.stores[1].list()) == 1
    assert line.registry.begun[1] > 1 << 20  # resumed, not restarted
