"""Registry traffic: request counts, rate limits, and retries after broken connections."""

import asyncio
import random
import socket
import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from agent.images.image import Progress
from agent.images.on_disk.settings import ImageSettings
from agent.images.registry.connection import open_session
from agent.images.store import ImageStore
from shoal.common.clock import SystemClock
from shoal.model.errors import NotFound, ResourceExhausted, Unavailable
from tests.integration.images.small_registry import KIND, Registry
from tests.unit.agent.images.crafting import entry, oci_image, tar

pytestmark = pytest.mark.root

LAYERS = [tar(entry(f"f{n}", random.Random(n).randbytes(200_000))) for n in range(3)]


@pytest.fixture
def registry() -> Registry:
    registry = Registry()
    manifest, registry.blobs = oci_image(*LAYERS)
    digest = registry.put("1", manifest)
    entries = (
        f'{{"mediaType":"{KIND}manifest.v1+json","digest":"{digest}","size":{len(manifest)},'
        '"platform":{"os":"linux","architecture":"amd64"}}'
    )
    index = f'{{"schemaVersion":2,"manifests":[{entries}]}}'.encode()
    registry.put("multi", index, f"{KIND}index.v1+json")
    return registry


@pytest.fixture
async def host(registry: Registry) -> AsyncIterator[str]:
    async with registry.serving() as address:
        yield address


@pytest.fixture
async def store(tmp_path: Path) -> ImageStore:
    settings = ImageSettings(platform="linux/amd64", retry_seconds=0.001)
    store = ImageStore(tmp_path / "images", SystemClock(), settings)
    await store.open()
    return store


@pytest.mark.parametrize(("tag", "manifests"), [("1", 1), ("multi", 2)])
async def test_pull_makes_a_minimal_number_of_requests(
    store: ImageStore, host: str, registry: Registry, tag: str, manifests: int
) -> None:
    await store.pull(f"{host}/x:{tag}")
    assert registry.asked == {"HEAD manifest": 1, "GET manifest": manifests, "GET blob": 4}
    registry.asked.clear()
    await store.pull(f"{host}/x:{tag}")
    assert registry.asked == {"HEAD manifest": 1}
    await store.puller.describe(f"{host}/x:{tag}")
    assert registry.asked == {"HEAD manifest": 2}


def large_layer(registry: Registry, tmp_path: Path) -> int:
    """Add a layer whose download breaks partway through, and return its size."""
    manifest, registry.blobs = oci_image(tar(entry("f", random.Random(1).randbytes(8 << 20))))
    registry.put("1", manifest)
    downloads, seen = tmp_path / "images/tmp/downloads", [0]

    def has_arrived() -> bool:
        size = sum(file.stat().st_size for file in downloads.iterdir())
        if size < seen[0] + (1 << 20):
            return False
        seen[0] = size
        return True

    registry.has_arrived = has_arrived
    return max(map(len, registry.blobs.values()))


async def test_interrupted_layer_download_resumes(
    store: ImageStore, host: str, registry: Registry, tmp_path: Path
) -> None:
    size, registry.breaks = large_layer(registry, tmp_path), 2
    steps: list[Progress] = []
    await store.pull(f"{host}/x:1", progress=steps.append)
    assert [step.status for step in steps].count("Retrying in 1 second") == 2
    first, second, third = registry.begun
    assert first == 0 < second < third < size


async def test_partial_download_of_a_failed_pull_is_reused(
    store: ImageStore, host: str, registry: Registry, tmp_path: Path
) -> None:
    large_layer(registry, tmp_path)
    has_arrived, registry.breaks = registry.has_arrived, 1

    def lock() -> bool:
        registry.locked = "Basic"
        return has_arrived()

    registry.has_arrived = lock
    with pytest.raises(NotFound, match="pull access denied"):
        await store.pull(f"{host}/x:1")
    registry.locked = ""
    await store.pull(f"{host}/x:1")
    first, second = registry.begun
    assert first == 0 < second
    assert not any((tmp_path / "images/tmp/downloads").iterdir())


async def test_a_registry_without_ranges_sends_the_layer_again(
    store: ImageStore, host: str, registry: Registry
) -> None:
    registry.breaks, registry.ranges = 2, False
    image = await store.pull(f"{host}/x:1")
    assert len(await store.layers(image.id)) == 3


async def test_concurrent_pulls_both_get_layer_progress(
    store: ImageStore, host: str, registry: Registry
) -> None:
    """With two tasks of one image on a host, neither appears stuck."""
    first, second = list[Progress](), list[Progress]()

    def is_waiting() -> bool:
        return "Pulling fs layer" in [step.status for step in second] and time.monotonic() > end

    end = time.monotonic() + 1
    registry.breaks, registry.has_arrived = 1, is_waiting
    async with asyncio.TaskGroup() as group:
        for steps in (first, second):
            group.create_task(store.pull(f"{host}/x:1", progress=steps.append))
    for steps in (first, second):
        assert "Retrying in 1 second" in [step.status for step in steps]


async def test_registry_connections_use_tcp_keepalive(host: str, registry: Registry) -> None:
    """A pull-through cache can be silent for minutes while it fetches a layer."""
    seen: list[int] = []
    registry.breaks, registry.has_arrived = 1, lambda: bool(seen)
    blob = max(registry.blobs, key=lambda digest: len(registry.blobs[digest]))
    async with open_session() as session, session.get(f"http://{host}/v2/x/blobs/{blob}") as it:
        assert it.connection is not None
        assert it.connection.transport is not None
        connection = it.connection.transport.get_extra_info("socket")
        seen.append(connection.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE))
    assert seen == [1]


async def test_pull_fails_after_five_broken_connections(
    store: ImageStore, host: str, registry: Registry
) -> None:
    registry.breaks, registry.ranges = 1000, False
    with pytest.raises(Unavailable, match=r"cannot be reached: .*5 attempts"):
        await store.pull(f"{host}/x:1")
    assert store.list() == ()


async def test_corrupt_layer_fails_without_retry(
    store: ImageStore, host: str, registry: Registry
) -> None:
    *_, last = registry.blobs
    registry.blobs[last] = bytes(len(registry.blobs[last]))
    registry.asked.clear()
    with pytest.raises(Exception, match=f"verification failed for digest {last}"):
        await store.pull(f"{host}/x:1")
    assert registry.asked["GET blob"] <= 4


async def test_pull_waits_for_a_rate_limited_registry(
    store: ImageStore, host: str, registry: Registry
) -> None:
    registry.busy = ["0", "0"]
    steps: list[Progress] = []
    await store.pull(f"{host}/x:1", progress=steps.append)
    told = f"Waiting for 0 s: {host} limits requests"
    assert [step.status for step in steps].count(told) == 2


async def test_long_rate_limit_fails_with_a_clear_error(
    store: ImageStore, host: str, registry: Registry
) -> None:
    registry.busy = ["3600", "3600"]
    with pytest.raises(ResourceExhausted) as refused:
        await store.pull(f"{host}/x:1")
    assert str(refused.value) == (
        f"registry {host} limits requests (retry in 3600 s): toomanyrequests: slow down. Pulls"
        f" without a login share the limit of their IP address: run `docker login {host}` and"
        f" repeat your command. Without docker, run `shoal registry login {host} --username"
        " USER`, or for an app from git, `shoal git login`. If you are logged in, try again"
        " later"
    )
