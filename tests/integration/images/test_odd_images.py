"""Pulling and saving unusual images from other tools and registries."""

import json
import tarfile
from collections.abc import AsyncIterator
from io import BytesIO
from pathlib import Path
from typing import Any

import pytest

from agent.images.image import Progress
from agent.images.manifest import DOCKER_CONFIG, DOCKER_LAYER, DOCKER_LIST, DOCKER_MANIFEST
from agent.images.on_disk.settings import ImageSettings
from agent.images.store import ImageStore
from shoal.common.clock import SystemClock
from shoal.model.errors import InvalidArgument
from tests.integration.images.small_registry import Registry
from tests.unit.agent.images.crafting import config_of, entry, packed, sha, tar

pytestmark = pytest.mark.root

LAYER = tar(entry("f", b"hello"))


@pytest.fixture
def registry() -> Registry:
    return Registry()


@pytest.fixture
async def host(registry: Registry) -> AsyncIterator[str]:
    async with registry.serving() as address:
        yield address


@pytest.fixture
async def store(tmp_path: Path) -> ImageStore:
    store = ImageStore(tmp_path / "i", SystemClock(), ImageSettings(platform="linux/amd64"))
    await store.open()
    return store


def docker_image(
    registry: Registry, tag: str, blob: bytes, kind: str, config: bytes = b"", **more: Any
) -> str:
    """Add a one-layer image in Docker's format and return its manifest digest."""
    config = config or config_of(LAYER)
    registry.blobs |= {sha(config): config, sha(blob): blob}
    pointer = {"mediaType": DOCKER_CONFIG, "digest": sha(config), "size": len(config)}
    layer = {"mediaType": kind, "digest": sha(blob), "size": len(blob), **more}
    manifest = {
        "schemaVersion": 2,
        "mediaType": DOCKER_MANIFEST,
        "config": pointer,
        "layers": [layer],
    }
    return registry.put(tag, json.dumps(manifest).encode(), DOCKER_MANIFEST)


def docker_list(registry: Registry, tag: str, *entries: tuple[str, object]) -> None:
    manifests = [
        {"mediaType": DOCKER_MANIFEST, "digest": digest, "size": 1}
        | ({"platform": platform} if platform != "" else {})
        for digest, platform in entries
    ]
    content = {"schemaVersion": 2, "mediaType": DOCKER_LIST, "manifests": manifests}
    registry.put(tag, json.dumps(content).encode(), DOCKER_LIST)


@pytest.mark.parametrize("skippable", [b"", b"P*M\x18\0\0\0\0", b"_*M\x18\2\0\0\0ab"])
async def test_zstd_layer_in_a_docker_manifest_is_unpacked(
    store: ImageStore, host: str, registry: Registry, skippable: bytes
) -> None:
    docker_image(registry, "1", skippable + packed(LAYER), f"{DOCKER_LAYER}.zstd")
    image = await store.pull(f"{host}/x:1")
    [lower] = await store.layers(image.id)
    assert (lower / "f").read_bytes() == b"hello"


async def test_foreign_layer_is_fetched_from_its_url_without_credentials(
    store: ImageStore, host: str, registry: Registry
) -> None:
    elsewhere = Registry()
    async with elsewhere.serving() as place:
        url = f"http://{place}/v2/y/blobs/{sha(LAYER)}"
        kind = "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip"
        docker_image(registry, "1", LAYER, kind, urls=[url])
        elsewhere.blobs[sha(LAYER)] = registry.blobs.pop(sha(LAYER))
        await store.pull(f"{host}/x:1")
    assert elsewhere.seen == [""]


@pytest.mark.parametrize(
    "platform", ["", None, {"os": "linux", "architecture": "386", "variant": None}]
)
async def test_index_entry_without_platform_or_for_386_is_accepted_on_amd64(
    store: ImageStore, host: str, registry: Registry, platform: object
) -> None:
    older = config_of(LAYER).replace(b"amd64", b"386")
    digest = docker_image(registry, "1", LAYER, DOCKER_LAYER, older)
    other = {"os": "linux", "architecture": "s390x"}
    docker_list(registry, "multi", (sha(b"other"), other), (digest, platform))
    image = await store.pull(f"{host}/x:multi", platform="linux/amd64")
    assert (image.architecture, image.manifest_digest) == ("386", digest)
    steps: list[Progress] = []
    await store.pull(f"{host}/x:1", platform="linux/arm64", progress=steps.append)
    assert any("(linux/386) does not match" in step.status for step in steps)


async def test_string_entrypoint_and_cmd_become_lists(
    store: ImageStore, host: str, registry: Registry
) -> None:
    config = config_of(LAYER, Entrypoint="/bin/sh", Cmd="x y")
    docker_image(registry, "1", LAYER, DOCKER_LAYER, config)
    image = await store.pull(f"{host}/x:1")
    assert (image.config.entrypoint, image.config.cmd) == (("/bin/sh",), ("x y",))


async def test_non_image_artifact_is_rejected_before_layers_are_fetched(
    store: ImageStore, host: str, registry: Registry
) -> None:
    docker_image(registry, "1", LAYER, DOCKER_LAYER, b'{"name":"chart"}')
    kind, content = registry.manifests["1"]
    registry.put("1", content.replace(DOCKER_CONFIG.encode(), b"application/x.chart"), kind)
    with pytest.raises(InvalidArgument, match="is not a container image, but application"):
        await store.pull(f"{host}/x:1")
    assert registry.asked["GET blob"] == 1


async def test_saved_archive_omits_null_fields(
    store: ImageStore, host: str, registry: Registry
) -> None:
    docker_image(registry, "1", LAYER, DOCKER_LAYER)
    image = await store.pull(f"{host}/x:1")
    async with store.saved_archive([image.id, f"{host}/x:1"]) as archive:
        content = b"".join([piece async for piece in archive])
    with tarfile.open(fileobj=BytesIO(content)) as saved:
        for name in ("index.json", "manifest.json"):
            member = saved.extractfile(name)
            assert member is not None
            text = member.read().decode()
            assert "null" not in text.replace('"RepoTags":null', "")
