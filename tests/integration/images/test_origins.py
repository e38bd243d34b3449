"""A tag's origin determines whether the host or the registry resolves it."""

import json
from datetime import UTC, datetime
from pathlib import Path

import pytest

from agent.image_cleanup.garbage_collection import removable_images
from agent.images.sharing import offered_digest
from agent.images.store import ImageStore
from shoal.model.errors import NotFound
from tests.integration.images.small_registry import Registry
from tests.integration.images.test_store import BASE, TOP, opened
from tests.unit.agent.images.crafting import docker_archive, oci_image, pieces

pytestmark = pytest.mark.root


def decides(store: ImageStore, name: str) -> bool:
    store.find(name)
    try:
        offered_digest(store, name)
    except NotFound:
        return False
    return True


def registry_with_image() -> Registry:
    registry = Registry()
    manifest, registry.blobs = oci_image(BASE)
    registry.put("1", manifest)
    return registry


async def test_each_name_of_an_image_has_its_own_origin(tmp_path: Path) -> None:
    store = await opened(tmp_path)
    async with registry_with_image().serving() as host:
        image = await store.pull(f"{host}/x:1")
        assert image.unpublished_manifests == ()
        await store.tag(image.id, f"{host}/x:mine")
        await store.pull(f"{host}/x:1")
    store = await opened(tmp_path)
    assert decides(store, f"{host}/x:mine")
    assert store.find(image.id).unpublished_manifests == (image.manifest_digest,)
    await store.remove(image.repo_digests[0])
    assert not decides(store, f"{host}/x:1")


async def test_latest_load_or_pull_sets_the_origin_of_a_name(tmp_path: Path) -> None:
    store = await opened(tmp_path)
    async with registry_with_image().serving() as host:
        name = f"{host}/x:1"
        image = await store.pull(name)
        await store.load(pieces(docker_archive(BASE, tags=(name,))))
        assert store.find(name).id == image.id
        assert decides(store, name)
        await store.pull(name)
    assert not decides(store, name)


async def test_old_catalog_gets_origins_inferred_from_names(tmp_path: Path) -> None:
    store = await opened(tmp_path)
    async with registry_with_image().serving() as host:
        await store.pull(f"{host}/x:1")
    await store.load(pieces(docker_archive(TOP, tags=("made:1",))))
    file = tmp_path / "catalog.json"
    catalog = json.loads(file.read_text())
    for record in catalog["images"]:
        del record["origins"]
    file.write_text(json.dumps(catalog))
    store = await opened(tmp_path)
    assert decides(store, "made:1")
    assert store.find("made:1").unpublished_manifests
    assert not decides(store, f"{host}/x:1")
    assert not store.find(f"{host}/x:1").unpublished_manifests

    def reclaimed() -> int:
        return len(
            removable_images(store.list(), store.is_used, datetime.max.replace(tzinfo=UTC))
        )

    assert reclaimed() == 0
    await store.add_names(store.find(f"{host}/x:1").id, (f"{host}/x:1",), ())  # as a pull does
    assert reclaimed() == 1
