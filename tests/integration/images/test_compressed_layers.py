"""New layers are gzip on disk, plain ones are gzip between nodes, and digests stay."""

import asyncio
import bz2
import gzip
import os
import subprocess
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.api.images import sharing
from agent.disk.layer_writer import GZIP_HEADER, deflate_block
from agent.images.image import Image
from agent.images.image_maker import ImageMaker
from agent.images.manifest_formats import ManifestFormat
from agent.images.on_disk.settings import ImageSettings
from agent.images.registry import content_encoding
from agent.images.registry.content_encoding import encoded
from agent.images.registry.endpoints import Peers
from agent.images.single_image_archive import packed_image
from agent.images.store import ImageStore
from shoal.common.aio.concurrent import run_all
from shoal.common.clock import SystemClock
from shoal.model.errors import InvalidArgument
from tests.integration.agent.cluster import Lab
from tests.integration.building.test_cache import step
from tests.integration.images.damaged_store import Host
from tests.integration.images.test_relay import get, relay_to
from tests.integration.images.test_sharing import peer
from tests.integration.images.test_store import opened
from tests.unit.agent.images.crafting import docker_archive, entry, packed, pieces, sha, tar

pytestmark = pytest.mark.root

NUMBERS = "\n".join(map(str, range(1_000_000, 1_200_000))).encode()
LAYER = tar(entry("numbers", NUMBERS))
DRAFT = replace(
    step(None, "run"), created="2020-01-01T00:00:00Z", tag="docker.io/library/made:1"
)


async def make(store: ImageStore, archive: bytes = LAYER) -> Image:
    return await ImageMaker(store, SystemClock()).make(DRAFT, pieces(archive))


def blob_of(store: ImageStore, image: Image) -> Path:
    return store.blob_path(store.manifest_and_config(image.id)[0].layers[-1].digest)


def content_of(root: Path) -> list[Path]:
    return [*root.glob("layers/*"), *root.glob("blobs/sha256/*"), *root.glob("tmp/*/*")]


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=2m", "tmpfs", tmp_path], check=True)
    yield tmp_path
    subprocess.run(["umount", tmp_path], check=True)


async def test_new_layer_is_stored_as_the_same_gzip_for_any_input(tmp_path: Path) -> None:
    store = await opened(tmp_path)
    images = [await make(store, each) for each in (LAYER, gzip.compress(LAYER), packed(LAYER))]
    assert len({image.manifest_digest for image in images}) == 1
    assert images[0].layers == (sha(LAYER),)
    blob = blob_of(store, images[0]).read_bytes()
    assert gzip.decompress(blob) == LAYER
    assert len(blob) < 1.2 * len(gzip.compress(LAYER, 6))
    assert not store.has_blob(sha(LAYER))
    await store.remove("made:1")
    assert not content_of(tmp_path)


@pytest.mark.parametrize("blob", [LAYER, gzip.compress(LAYER, 9)], ids=["plain", "gzip"])
async def test_cached_step_keeps_its_blob(tmp_path: Path, blob: bytes) -> None:
    store = await opened(tmp_path)
    image = await ImageMaker(store, SystemClock()).remake(DRAFT, [pieces(blob)])
    assert (image.layers, blob_of(store, image).read_bytes()) == ((sha(LAYER),), blob)


async def test_truncated_cached_blob_is_refused(tmp_path: Path) -> None:
    maker = ImageMaker(await opened(tmp_path), SystemClock())
    with pytest.raises(InvalidArgument, match="truncated"):
        await maker.remake(DRAFT, [pieces(gzip.compress(LAYER)[:-4])])


async def test_image_with_a_plain_layer_keeps_its_digest_when_made_again(
    tmp_path: Path,
) -> None:
    store = await opened(tmp_path)
    old = await ImageMaker(store, SystemClock()).remake(DRAFT, [pieces(LAYER)])
    blob_of(store, old).unlink()
    assert (await make(store)).manifest_digest == old.manifest_digest
    assert blob_of(store, old).read_bytes() == LAYER


async def test_manifest_and_files_are_repaired_from_the_gzip_blob(tmp_path: Path) -> None:
    host = await Host(tmp_path).start()
    image = await make(host.store)
    host.blob(image.manifest_digest).write_bytes(b"damaged")
    (host.layer(LAYER) / "numbers").write_bytes(b"damaged")
    await host.start()
    assert await host.store.verify(image.id) == {host.layer(LAYER): ["/numbers"]}
    assert (host.layer(LAYER) / "numbers").read_bytes() == NUMBERS
    assert not host.store.lost_blobs(image.id)


async def test_uncompressed_export_has_plain_layers(tmp_path: Path) -> None:
    store = await opened(tmp_path)
    image = await make(store)
    async with store.temporary_directory() as work:
        found = await packed_image(store, image, ManifestFormat(), work, is_compressed=False)
        [layer] = found.manifest.layers
        assert (layer.digest, layer.size) == (sha(LAYER), len(LAYER))
        assert layer.media_type.endswith(".diff.tar")
        assert (work / layer.digest[7:]).read_bytes() == LAYER


async def test_full_disk_leaves_nothing_of_a_new_layer(small_disk: Path) -> None:
    store = await opened(small_disk)
    with pytest.raises(OSError, match="No space left"):
        await make(store, tar(entry("noise", os.urandom(6 << 20))))
    assert not [*content_of(small_disk), *store.list()]


@pytest.mark.parametrize("is_relayed", [False, True])
async def test_plain_layer_travels_as_gzip(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_relayed: bool
) -> None:
    lab, theirs, mine = Lab(), await opened(tmp_path / "a"), await opened(tmp_path / "b")
    await theirs.load(pieces(docker_archive(LAYER, tags=("made:1",))))
    sent = []

    async def counted(*arguments) -> AsyncIterator[bytes]:
        async for chunk in encoded(*arguments):
            sent.append(len(chunk))
            yield chunk

    monkeypatch.setattr(sharing, "encoded", counted)
    async with (
        peer(theirs, lab, "one", "me") as holder,
        relay_to(holder, lab, tmp_path / "manager") as relay,
    ):
        source = relay if is_relayed else holder
        # A reader that does not ask for gzip gets the plain layer.
        assert await get(source, f"/v2/made/blobs/{sha(LAYER)}") == (200, LAYER)
        name = f"made@{theirs.find('made:1').manifest_digest}"
        image = await mine.pull(name, peers=Peers(endpoints=(source,), made_here=True))
    assert blob_of(mine, image).read_bytes() == LAYER
    assert 0 < sum(sent) < 1.2 * len(gzip.compress(LAYER, 6))


@pytest.mark.parametrize("fault", ["ends early", "garbage"])
async def test_pull_survives_a_broken_gzip_stream(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    theirs = await opened(tmp_path / "a")
    mine = ImageStore(tmp_path / "b", SystemClock(), ImageSettings(retry_seconds=0.01))
    await mine.open()
    await theirs.load(pieces(docker_archive(LAYER, tags=("made:1",))))

    async def broken(*_) -> AsyncIterator[bytes]:
        monkeypatch.undo()
        yield gzip.compress(LAYER)[:100_000] if fault == "ends early" else b"no gzip at all"

    monkeypatch.setattr(sharing, "encoded", broken)
    async with peer(theirs, Lab(), "one", "me") as holder:
        name = f"made@{theirs.find('made:1').manifest_digest}"
        image = await mine.pull(name, peers=Peers(endpoints=(holder,), made_here=True))
    assert blob_of(mine, image).read_bytes() == LAYER


async def test_many_readers_leave_threads_for_other_work(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    lab, theirs = Lab(), await opened(tmp_path / "a")
    await theirs.load(pieces(docker_archive(LAYER, tags=("made:1",))))
    stores = [await opened(tmp_path / str(number)) for number in range(5)]
    running, counts = list[None](), []

    def slow(data: bytes) -> bytes:
        running.append(None)
        counts.append(len(running))
        time.sleep(0.1)
        running.pop()
        return deflate_block(data)

    monkeypatch.setattr(content_encoding, "deflate_block", slow)
    async with peer(theirs, lab, "one", "me") as holder:
        name = f"made@{theirs.find('made:1').manifest_digest}"
        peers = Peers(endpoints=(holder,), made_here=True)
        await run_all(store.pull(name, peers=peers) for store in stores)
    assert max(counts) <= 2


@pytest.mark.parametrize("name", ["BZh", "BZh9.txt"])
async def test_first_name_may_begin_like_bzip2(tmp_path: Path, name: str) -> None:
    store, layer = await opened(tmp_path), tar(entry(name, b"content"))
    for archive in (layer, bz2.compress(layer)):
        assert (await make(store, archive)).layers == (sha(layer),)


async def test_endless_gzip_stream_is_cut_at_the_size_of_the_layer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    theirs, mine = await opened(tmp_path / "a"), await opened(tmp_path / "b")
    await theirs.load(pieces(docker_archive(LAYER, tags=("made:1",))))

    async def endless(*_) -> AsyncIterator[bytes]:
        yield GZIP_HEADER
        while True:
            yield await asyncio.to_thread(deflate_block, bytes(64 << 20))

    monkeypatch.setattr(sharing, "encoded", endless)
    async with peer(theirs, Lab(), "one", "me") as holder:
        name = f"made@{theirs.find('made:1').manifest_digest}"
        with pytest.raises(InvalidArgument, match="longer than"):
            await mine.pull(name, peers=Peers(endpoints=(holder,), made_here=True))
    assert sum(file.stat().st_size for file in (tmp_path / "b").rglob("*")) < 3 * len(LAYER)


async def test_archive_with_the_plain_layer_repairs_an_image_without_its_gzip_blob(
    tmp_path: Path,
) -> None:
    theirs, host = await opened(tmp_path / "a"), await Host(tmp_path / "b").start()
    await ImageMaker(theirs, SystemClock()).remake(DRAFT, [pieces(LAYER)])
    image = await make(host.store)
    blob_of(host.store, image).unlink()
    (host.layer(LAYER) / "numbers").write_bytes(b"damaged")
    await host.start()
    async with theirs.saved_archive(["made:1"]) as archive:
        await host.store.load(archive)
    assert not host.store.lost_blobs(image.id)
    assert (host.layer(LAYER) / "numbers").read_bytes() == NUMBERS
