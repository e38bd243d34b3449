"""Services pin images by manifest digest, and an image may have several manifests."""

import gzip
import json
from pathlib import Path

import pytest

from agent.images.registry.endpoints import Peers
from agent.images.sharing import is_part_of, offered_digest
from agent.images.store import ImageStore
from shoal.model.errors import NotFound
from tests.integration.agent.cluster import Lab
from tests.integration.images.test_sharing import peer, with_image
from tests.integration.images.test_store import opened
from tests.unit.agent.images.crafting import entry, pieces, tar

pytestmark = pytest.mark.root


def compressed(store: ImageStore) -> bytes:
    """Return an archive of `made:1` with compressed layers."""
    manifest, config = store.manifest_and_config("made:1")
    layers = {
        f"{number}.tar.gz": gzip.compress(store.blob_path(layer.digest).read_bytes())
        for number, layer in enumerate(manifest.layers)
    }
    listing = [{"Config": "config.json", "RepoTags": ["made:1"], "Layers": list(layers)}]
    files = {**layers, "config.json": config, "manifest.json": json.dumps(listing).encode()}
    return tar(*(entry(name, content) for name, content in files.items()))


async def test_manifest_is_kept_when_image_is_reloaded_with_other_compression(
    tmp_path: Path,
) -> None:
    store, image = await with_image(tmp_path / "one")
    pinned, archive = f"made:1@{image.manifest_digest}", compressed(store)
    [again] = await store.load(pieces(archive))
    assert again.image.manifest_digest != image.manifest_digest
    store = await opened(tmp_path / "one")
    assert store.find(pinned).id == again.image.id == image.id
    assert image.manifest_digest in store.find(pinned).unpublished_manifests

    mine = await opened(tmp_path / "mine")
    await mine.load(pieces(archive))
    async with peer(store, Lab(), "one", "me", soon=pinned) as endpoint:
        await mine.pull(pinned, peers=Peers(endpoints=(endpoint,), made_here=True))
    assert mine.find(pinned).id == image.id

    await store.remove("made:1")
    assert not list((tmp_path / "one/blobs/sha256").iterdir())


async def test_push_marks_only_the_pushed_manifest_as_published(tmp_path: Path) -> None:
    store, image = await with_image(tmp_path)
    pushed = f"registry.example/made@sha256:{'1' * 64}"
    await store.add_names(image.id, (), (pushed,))
    assert store.find(image.id).unpublished_manifests == (image.manifest_digest,)
    with pytest.raises(NotFound, match="another compression"):
        offered_digest(store, pushed)
    await store.add_names(image.id, (), (f"registry.example/made@{image.manifest_digest}",))
    assert store.find(image.id).unpublished_manifests  # no registry has it as `made:1`
    made = "docker.io/library/made"
    await store.add_names(image.id, (f"{made}:1",), (f"{made}@{image.manifest_digest}",))
    assert store.find(image.id).unpublished_manifests == ()


async def test_node_can_read_only_blobs_of_the_offered_manifest(tmp_path: Path) -> None:
    store, image = await with_image(tmp_path)

    def present_blobs() -> set[str]:
        layers = store.manifest_and_config(image.id)[0].layers
        return {
            store.find(image.id).manifest_digest,
            image.id,
            *(layer.digest for layer in layers),
        }

    first = present_blobs()
    await store.load(pieces(compressed(store)))
    second = present_blobs()
    for name, parts in ((f"made@{image.manifest_digest}", first), ("made:1", second)):
        named = [offered_digest(store, name)]
        assert {
            blob for blob in first | second if await is_part_of(store, named, blob)
        } == parts
