"""Reading the cache images that another host's build exported."""

from collections.abc import AsyncIterator

import msgspec
import pytest

from agent.build.builder.cache.cached_images import read_images
from agent.images import manifest as documents
from agent.images.image import HistoryEntry
from agent.images.manifest import Descriptor
from agent.images.platforms import Platform
from shoal.model.errors import Unimplemented

HERE = Platform(os="linux", architecture="amd64")


class Source:
    """An in-memory image source."""

    def __init__(self) -> None:
        self.blobs: dict[str, bytes] = {}

    def add(self, content: bytes, platform: Platform | None = None) -> Descriptor:
        digest = documents.digest_of(content)
        self.blobs[digest] = content
        return Descriptor(digest=digest, size=len(content), platform=platform)

    def add_image(self, step: str, platform: Platform, layer: str = "tar") -> Descriptor:
        config = {
            "architecture": platform.architecture,
            "os": platform.os,
            "rootfs": {"type": "layers", "diff_ids": ["sha256:" + "0" * 64]},
            "history": [{"created_by": step}],
        }
        pointer = self.add(msgspec.json.encode(config))
        layers = [Descriptor(digest="sha256:" + "1" * 64, size=1, media_type=layer)]
        return self.add(documents.compose_manifest(pointer, layers), platform=platform)

    async def manifest(self, name: str) -> bytes:
        return self.blobs[name]

    async def config(self, digest: str) -> bytes:
        return self.blobs[digest]

    async def layer(self, layer: Descriptor) -> AsyncIterator[bytes]:
        yield layer.digest.encode()


async def test_single_image_is_read_with_history_and_layers() -> None:
    source = Source()
    [found] = await read_images(source, source.add_image("RUN a", HERE).digest, HERE)
    assert found.config.history == (HistoryEntry(created_by="RUN a"),)
    assert [chunk async for chunk in found.read(found.layers[0])] == [b"sha256:" + b"1" * 64]


async def test_index_yields_only_images_for_the_platform() -> None:
    source, other = Source(), Platform(os="linux", architecture="s390x")
    unknown = Platform(os="unknown", architecture="unknown")
    index = source.add(
        documents.compose_index(
            [
                source.add_image("RUN a", HERE),
                source.add_image("RUN b", other),
                source.add_image("RUN c", HERE),
                source.add_image("", unknown, layer="application/vnd.in-toto+json"),
            ]
        )
    )
    found = await read_images(source, index.digest, HERE)
    steps = [entry.created_by for image in found for entry in image.config.history or ()]
    assert steps == ["RUN a", "RUN c"]


async def test_buildkit_cache_formats_are_rejected() -> None:
    source = Source()
    kind = "application/vnd.buildkit.cacheconfig.v0"
    records = msgspec.structs.replace(source.add(b"{}"), media_type=kind)
    inline = source.add(b'{"moby.buildkit.cache.v0":"W10="}')
    for document in (
        documents.compose_index([records]),
        documents.compose_manifest(records, []),
        documents.compose_manifest(inline, []),
    ):
        with pytest.raises(Unimplemented, match="BuildKit has written this cache"):
            await read_images(source, source.add(document).digest, HERE)
