"""The build cache has an age and a size that it does not exceed."""

import os

import pytest
from msgspec.structs import replace

from agent.build.builder.cache.usage import BuildCacheUsage
from agent.image_cleanup.old_build_caches import MAX_AGE, OldBuildCaches
from shoal.common.clock import SystemClock
from tests.integration.images.test_image_garbage_collection import Host

pytestmark = pytest.mark.root
MEGABYTE = 1 << 20


@pytest.fixture
async def host(tmp_path):
    made = Host(tmp_path / "images")
    await made.store.open()
    await made.caches.open()
    return made


def cleanup(host, *, is_on=True):
    cache = BuildCacheUsage(host.caches, host.store, host.clock)
    return OldBuildCaches(cache, lambda: 25 * MEGABYTE, is_on=is_on)


async def use(host, key, size=0):
    async with host.caches.use(key, key, "shared") as files:
        (files / "data").write_bytes(b"x" * size)
    host.clock.time += MAX_AGE / 4


async def caches(host):
    return {cache.description for cache in await host.caches.usage()}


async def test_cache_mount_is_deleted_after_a_month_without_use(host):
    for key in "abcde":
        await use(host, key)
    await cleanup(host, is_on=False).check()
    assert await caches(host) == set("abcde")
    await cleanup(host).check()
    assert await caches(host) == set("cde")


async def test_least_recently_used_caches_are_deleted_beyond_their_share_of_the_disk(host):
    for key in "abc":
        await use(host, key, MEGABYTE)
    daily = cleanup(host)
    await daily.check()
    assert await caches(host) == set("bc")
    await use(host, "d", MEGABYTE)
    await daily.check()
    assert await caches(host) == set("bcd")


async def test_old_steps_of_failed_builds_are_deleted_but_no_image_of_a_user(host, monkeypatch):
    add = host.store.add

    async def step(name, parent="", *, is_cache=True):
        def add_step(incoming, **options):
            made = replace(incoming, tags=(), parent=parent, is_step=True, is_cache=is_cache)
            return add(made, **options)

        monkeypatch.setattr(host.store, "add", add_step)
        return await host.have(name, pulled=False)

    unnamed = await step("unnamed", is_cache=False)
    await step("failed2", await step("failed1", unnamed))
    first = await step("first")
    finished = await step("finished", first, is_cache=False)
    recent = await step("recent")
    host.clock.time = SystemClock().now() + MAX_AGE
    os.utime(host.store.blob_path(recent), (host.clock.time.timestamp(),) * 2)
    await cleanup(host).check()
    assert {image.id for image in host.store.list()} == {unnamed, first, finished, recent}
