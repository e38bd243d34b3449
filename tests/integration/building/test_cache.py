"""Build cache lookups among the images of a real store."""

import asyncio
import gzip
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from agent.build.builder.cache.remote_cache import CachedImage, RemoteCache
from agent.build.builder.cache.step_keys import OwnSteps, cache_key
from agent.build.builder.cache.steps import BuildCache
from agent.images.image import Image
from agent.images.image_maker import Draft, ImageMaker, image_config
from agent.images.manifest import parse_config
from agent.images.on_disk.settings import ImageSettings
from agent.images.platforms import Platform
from agent.images.store import ImageStore
from shoal.common.clock import SystemClock
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.container import ContainerConfig
from tests.unit.agent.images.crafting import entry, pieces, tar

pytestmark = pytest.mark.root

_PLATFORM = Platform(os="linux", architecture="amd64")


@pytest.fixture
async def images(tmp_path: Path) -> ImageStore:
    store = ImageStore(tmp_path / "images", SystemClock(), ImageSettings())
    await store.open()
    return store


@pytest.fixture
def maker(images: ImageStore) -> ImageMaker:
    return ImageMaker(images, SystemClock())


def step(base: Image | None, command: str, **said: str) -> Draft:
    config = ContainerConfig(**said)  # type: ignore[arg-type]
    return Draft(
        config=config,
        base=base.id if base is not None else "",
        platform=_PLATFORM,
        created_by=command,
        step={**image_config(config), "Cmd": (command,)},
        cache_key=cache_key(command, said),
    )


async def content(name: str) -> AsyncIterator[bytes]:
    yield tar(entry(name, b"x"))


async def test_same_step_on_same_parent_is_a_cache_hit(
    images: ImageStore, maker: ImageMaker
) -> None:
    first = await maker.make(step(None, "a"), content("a"))
    second = await maker.make(step(first, "b", user="me"), None)
    cache = BuildCache(images, maker, None)
    assert await cache.find(None, step(None, "a")) == first
    assert await cache.find(first, step(first, "b", user="me")) == second
    assert await cache.find(first, step(first, "b", user="you")) is None


async def test_no_cache_uses_only_renewed_and_constant_steps(
    images: ImageStore, maker: ImageMaker
) -> None:
    draft = step(None, "a")
    old = await maker.make(draft, content("a"))
    cache = BuildCache(images, maker, None, fresh={})
    assert await cache.find(None, draft) is None
    assert await cache.find(None, draft, is_constant=True) == old
    renewed = await maker.make(draft, content("b"))
    cache.add(draft, renewed)
    assert await cache.find(None, draft) == renewed
    await images.remove(renewed.id)
    assert await cache.find(None, draft) is None


@pytest.mark.parametrize("fresh", [None, {}])
async def test_step_that_a_prune_is_deleting_is_a_cache_miss(
    images: ImageStore, maker: ImageMaker, fresh: dict[str, str] | None
) -> None:
    draft, cache = step(None, "a"), BuildCache(images, maker, None, fresh=fresh)
    built = await maker.make(draft, content("a"))
    cache.add(draft, built)
    async with asyncio.TaskGroup() as group:
        group.create_task(images.remove(built.id))
        await asyncio.sleep(0)
        assert await cache.find(None, draft) is None


async def test_steps_of_earlier_versions_are_not_used(
    images: ImageStore, maker: ImageMaker
) -> None:
    draft = step(None, "a")
    old = await maker.make(replace(draft, cache_key=""), content("a"))
    manifest, config = images.manifest_and_config(old.id)
    exported = CachedImage(
        config=parse_config(config), layers=manifest.layers, read=lambda _: content("a")
    )
    for sources in (None, [old]):
        cache = BuildCache(images, maker, sources, RemoteCache(maker, [exported]))
        assert await cache.find(None, draft) is None
    assert OwnSteps(images).newest() == []


async def test_admin_build_does_not_reuse_deployer_steps(
    images: ImageStore, maker: ImageMaker
) -> None:
    images.names.connect(AsyncMock())
    first = await maker.make(step(None, "a"), None)
    with acting_as(Caller(kind=CallerKind.PERSON, name="ci", role="deployer")):
        second = await maker.make(step(first, "b"), None)
        cache = BuildCache(images, maker, None)
        assert await cache.find(None, step(None, "a")) == first
        assert await cache.find(first, step(first, "b")) == second
    cache = BuildCache(images, maker, None)
    assert await cache.find(None, step(None, "a")) == first
    assert await cache.find(first, step(first, "b")) is None


async def test_steps_of_loaded_image_are_used_only_with_cache_from(
    images: ImageStore, maker: ImageMaker
) -> None:
    base = await maker.make(step(None, "a"), content("a"))
    middle = await maker.make(step(base, "b"), content("b"))
    last = await maker.make(step(middle, "c"), None)
    await images.tag(last.id, "whole")
    async with images.saved_archive(["whole"]) as archive:
        saved = [data async for data in archive]
    await images.remove("whole")
    assert images.list() == ()

    async def again() -> AsyncIterator[bytes]:
        for data in saved:
            yield data

    await images.load(again())
    source = images.find("whole")
    assert await BuildCache(images, maker, None).find(None, step(None, "a")) is None
    cache = BuildCache(images, maker, [source])
    found = await cache.find(None, step(None, "a"))
    assert found is not None
    assert (found.layers, found.history) == (base.layers, base.history)
    inner = await cache.find(found, step(found, "b"))
    assert inner is not None
    assert inner.layers == middle.layers
    assert await cache.find(inner, step(inner, "c")) == source


@pytest.mark.parametrize(
    ("stored", "is_plain"), [("plain", True), ("gzip", False), ("nothing", False)]
)
async def test_exported_step_gets_the_form_that_keeps_the_digest(
    images: ImageStore, maker: ImageMaker, stored: str, is_plain: bool
) -> None:
    plain = tar(entry("a", b"x"))
    blobs = {"plain": plain, "gzip": gzip.compress(plain)}  # an export is always gzip
    draft = step(None, "a")
    built = await maker.remake(draft, [pieces(blobs.get(stored, plain))])
    manifest, config = images.manifest_and_config(built.id)
    if stored == "nothing":
        await images.remove(built.id)
    exported = CachedImage(
        config=parse_config(config),
        layers=manifest.layers,
        read=lambda _: pieces(blobs["gzip"]),
    )
    assert await RemoteCache(maker, [exported]).find(None, draft)
    [layer] = images.manifest_and_config(built.id)[0].layers
    assert (layer.digest == built.layers[0]) is is_plain
