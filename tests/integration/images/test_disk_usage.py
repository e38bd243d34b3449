"""The reported disk usage equals the bytes of the store's blobs and unpacked files."""

import os
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.images.image import Image
from agent.images.image_maker import ImageMaker
from agent.images.store import ImageStore
from shoal.common.clock import SystemClock
from tests.integration.building.test_cache import step
from tests.integration.images.test_store import opened
from tests.unit.agent.images.crafting import docker_archive, entry, pieces, tar

pytestmark = pytest.mark.root


def on_disk(root: Path) -> int:
    files = [*root.glob("blobs/sha256/*"), *root.glob("layers/*/**/*")]
    return sum(file.stat().st_size for file in files if file.is_file())


def layer() -> bytes:
    return tar(entry("file", os.urandom(10_000).hex().encode()))


async def build(store: ImageStore, base: Image | None, archive: bytes, tag: str = "") -> Image:
    name = tag and f"docker.io/library/{tag}:latest"
    draft = replace(step(base, "run"), tag=name, is_cache=not tag)
    return await ImageMaker(store, SystemClock()).make(draft, pieces(archive))


async def test_images_and_build_cache_add_up_to_the_disk(tmp_path: Path) -> None:
    store, shared = await opened(tmp_path), layer()
    await store.load(pieces(docker_archive(layer())))
    base = store.find("demo:1")
    await build(store, base, shared, "app")
    of_images = on_disk(tmp_path)
    failed = await build(store, await build(store, base, shared), layer())
    usage = await store.disk_usage()
    assert usage.of_images() == of_images
    assert sum(usage.unneeded_steps().values()) == on_disk(tmp_path) - of_images
    before = on_disk(tmp_path)
    await store.remove(failed.id, prune_parents=False)
    assert usage.unneeded_steps()[failed.id] == before - on_disk(tmp_path)


async def test_unique_size_is_what_removal_frees(tmp_path: Path) -> None:
    store, shared = await opened(tmp_path), layer()
    await store.load(pieces(docker_archive(layer())))
    base = store.find("demo:1")
    stage = await build(store, None, layer())
    app = await build(store, await build(store, base, shared), layer(), "app")
    await store.keep_stages(app.id, [stage.id])
    other = await build(store, None, shared, "other")
    usage, before = await store.disk_usage(), on_disk(tmp_path)
    size, shared_size = usage.rows([base, app, other])[app.id]
    deleted = {name for _, name in await store.remove("app")}
    freed = before - on_disk(tmp_path)
    assert size - shared_size == usage.freed(deleted, await store.disk_usage()) == freed
