"""Image store tests with a real disk and unpacker: load, tags, removal and crashes."""

import asyncio
import gzip
import os
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from agent.images.on_disk.layers import LayerLimits
from agent.images.on_disk.settings import ImageSettings
from agent.images.store import ImageStore
from shoal.common.clock import SystemClock
from shoal.common.linux import libc
from shoal.model.errors import Conflict, InvalidArgument, NotFound
from tests.polling import until
from tests.unit.agent.images.crafting import (
    config_of,
    docker_archive,
    entry,
    folder,
    oci_archive,
    oci_image,
    packed,
    pieces,
    sha,
    tar,
)

pytestmark = pytest.mark.root

BASE = tar(folder("etc"), entry("etc/a", b"lower"), entry("etc/b", b"lower"))
TOP = tar(folder("etc"), entry("etc/.wh.a"), entry("etc/c", b"upper"))


async def opened(root: Path) -> ImageStore:
    limits = LayerLimits(bytes=50_000_000, file=50_000_000)
    settings = ImageSettings(platform="linux/amd64", archive_bytes=60_000_000, layers=limits)
    store = ImageStore(root, SystemClock(), settings)
    await store.open()
    return store


@pytest.fixture
async def store(tmp_path: Path) -> ImageStore:
    return await opened(tmp_path / "images")


def files(root: Path) -> set[str]:
    return {
        str(path.relative_to(root))
        for top in ("blobs/sha256", "layers", "tmp")
        for path in (root / top).iterdir()
    }


async def test_legacy_docker_archive_is_loaded(store: ImageStore, tmp_path: Path) -> None:
    archive = docker_archive(BASE, TOP, tags=("demo:1", "localhost:5000/demo:2"))
    loaded = await store.load(pieces(archive))
    assert [result.line for result in loaded] == [
        "Loaded image: demo:1",
        "Loaded image: localhost:5000/demo:2",
    ]
    image = store.find("demo:1")
    assert image.id == sha(config_of(BASE, TOP))
    assert image.repo_tags == ("demo:1", "localhost:5000/demo:2")
    assert image.config.cmd == ("sh",)
    assert image.size == 15
    assert store.find(image.id) == store.find(image.id[7:15]) == image
    assert [row.created_by for row in store.history("demo:1")] == ["step 1", "step 0"]
    lower = await store.layers(image.id)
    assert [path.name for path in lower] == [sha(TOP)[7:], sha(BASE)[7:]]
    again = await opened(tmp_path / "images")
    assert again.list() == (image,)


async def test_layers_mount_as_working_overlay(store: ImageStore, tmp_path: Path) -> None:
    [loaded] = await store.load(pieces(docker_archive(BASE, TOP)))
    lower = ":".join(str(path) for path in await store.layers(loaded.image.id))
    merged = tmp_path / "merged"
    merged.mkdir()
    libc.mount("overlay", merged, libc.MS_RDONLY, "overlay", f"lowerdir={lower}")
    try:
        assert {path.name for path in (merged / "etc").iterdir()} == {"b", "c"}
    finally:
        libc.detach_mount(merged)


async def test_repeated_layer_is_one_lower_directory(store: ImageStore) -> None:
    [loaded] = await store.load(pieces(docker_archive(BASE, TOP, BASE)))
    names = [path.name for path in await store.layers(loaded.image.id)]
    assert names == [sha(BASE)[7:], sha(TOP)[7:]]


@pytest.mark.parametrize("compress", [False, True])
async def test_oci_layout_is_loaded(store: ImageStore, compress: bool) -> None:
    manifest, blobs = oci_image(BASE, TOP, compress=compress)
    names = {"io.containerd.image.name": "docker.io/library/demo:oci"}
    archive = gzip.compress(oci_archive(manifest, blobs, names))
    [loaded] = await store.load(pieces(archive, 777))
    assert loaded.line == "Loaded image: demo:oci"
    assert loaded.image.manifest_digest == sha(manifest)
    assert store.blob_path(sha(manifest)).read_bytes() == manifest
    await store.load(pieces(docker_archive(BASE, TOP, tags=())))
    assert len(store.list()) == 1


async def test_zstd_archive_is_loaded(store: ImageStore, tmp_path: Path) -> None:
    [loaded] = await store.load(pieces(packed(docker_archive(BASE)), 777))
    assert loaded.image.repo_tags == ("demo:1",)
    with pytest.raises(InvalidArgument, match="the archive is truncated"):
        await store.load(pieces(packed(docker_archive(BASE))[:-9]))
    assert list((tmp_path / "images/tmp").iterdir()) == []


async def test_untagged_archive_reports_image_id(store: ImageStore) -> None:
    [loaded] = await store.load(pieces(docker_archive(BASE, tags=())))
    assert loaded.line == f"Loaded image ID: {loaded.image.id}"


async def test_tag_moves_to_most_recently_loaded_image(store: ImageStore) -> None:
    [first] = await store.load(pieces(docker_archive(BASE)))
    lines = [result.line for result in await store.load(pieces(docker_archive(TOP)))]
    assert lines[0].startswith("The image demo:1 already exists, renaming the old one with ID")
    assert store.find(first.image.id).repo_tags == ()
    assert store.find("demo:1").id != first.image.id


async def test_concurrent_loads_of_same_image_store_it_once(store: ImageStore) -> None:
    async with asyncio.TaskGroup() as group:
        for _ in range(3):
            group.create_task(store.load(pieces(docker_archive(BASE, TOP))))
    assert len(store.list()) == 1


@pytest.mark.parametrize(
    ("archive", "sentence"),
    [
        (b"rubbish" * 200, "not a valid tar"),
        (tar(entry("x")), "holds no images"),
        (docker_archive(BASE)[:3000], ""),
        (gzip.compress(docker_archive(BASE))[:-20], "is truncated"),
        (docker_archive(BASE, config=config_of(TOP)), "configuration says"),
        (docker_archive(BASE, config=config_of(TOP, BASE)), "length mismatch"),
        (docker_archive(BASE, config=b"{"), "invalid image configuration"),
        (docker_archive(BASE, tags=("Bad",)), "must be lowercase"),
        (docker_archive(tar(entry("../x", b""))), "climbs out"),
        (tar(entry("manifest.json", type=b"2", linkname="/etc/passwd")), "does not contain"),
        (tar(entry("manifest.json", type=b"2", linkname="manifest.json")), "not a regular"),
    ],
)
async def test_broken_archives_are_rejected_without_leftovers(
    store: ImageStore, tmp_path: Path, archive: bytes, sentence: str
) -> None:
    with pytest.raises(InvalidArgument) as refused:
        await store.load(pieces(archive))
    assert sentence in str(refused.value)
    assert store.list() == ()
    assert files(tmp_path / "images") == set()


async def test_wrong_blob_digest_is_rejected(store: ImageStore, tmp_path: Path) -> None:
    manifest, blobs = oci_image(BASE)
    wrong = {key: blob if b"rootfs" in blob else blob + b"x" for key, blob in blobs.items()}
    with pytest.raises(InvalidArgument, match="wrong digest"):
        await store.load(pieces(oci_archive(manifest, wrong, {})))
    assert files(tmp_path / "images") == set()


async def test_removal_keeps_layers_shared_with_other_images(
    store: ImageStore, tmp_path: Path
) -> None:
    await store.load(pieces(docker_archive(BASE, tags=("base:1",))))
    [both] = await store.load(pieces(docker_archive(BASE, TOP)))
    await store.tag("demo:1", "other")
    assert await store.remove("other") == (("Untagged", "other:latest"),)
    assert await store.remove("demo:1") == (
        ("Untagged", "demo:1"),
        ("Deleted", both.image.id),
        ("Deleted", sha(TOP)),
    )
    assert store.find("base:1").layers == (sha(BASE),)
    await store.remove("base:1")
    assert files(tmp_path / "images") == set()
    with pytest.raises(NotFound, match="No such image: base:latest"):
        store.find("base")


async def test_layers_of_image_in_use_are_kept_until_released(
    store: ImageStore, tmp_path: Path
) -> None:
    [loaded] = await store.load(pieces(docker_archive(BASE)))
    image = loaded.image
    running = True
    store.acquire(image.id, "c" * 64, lambda: running)
    with pytest.raises(Conflict) as refused:
        await store.remove("demo:1")
    assert str(refused.value) == (
        'conflict: unable to remove repository reference "demo:1" (must force) - container '
        f"{'c' * 12} is using its referenced image {image.short_id}"
    )
    with pytest.raises(Conflict, match="cannot be forced"):
        await store.remove(image.short_id, force=True)
    running = False
    assert ("Deleted", image.id) in await store.remove("demo:1", force=True)
    assert store.list() == ()
    assert len(await store.layers(image.id)) == 1
    await store.release("c" * 64)
    assert files(tmp_path / "images") == set()


async def test_load_during_removal_of_shared_layer_keeps_the_layer(
    store: ImageStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    [old] = await store.load(pieces(docker_archive(BASE, tags=("old:1",))))
    sweeping, may_go_on, delete = asyncio.Event(), threading.Event(), store._blobs.delete
    loop = asyncio.get_running_loop()

    def delete_late(digest: str) -> None:
        loop.call_soon_threadsafe(sweeping.set)
        may_go_on.wait(10)
        delete(digest)

    monkeypatch.setattr(store._blobs, "delete", delete_late)
    async with asyncio.TaskGroup() as group:
        group.create_task(store.remove("old:1"))
        await sweeping.wait()
        with pytest.raises(NotFound, match="No such image"):
            store.acquire(old.image.id, "c" * 64)
        coming = group.create_task(store.load(pieces(docker_archive(BASE, TOP))))
        await asyncio.sleep(0.2)
        may_go_on.set()
    [new] = coming.result()
    assert all(path.exists() for path in await store.layers(new.image.id))
    assert store.blob_path(sha(BASE)).exists()


async def test_image_being_removed_cannot_be_acquired(
    store: ImageStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    [old] = await store.load(pieces(docker_archive(BASE)))
    write = store._file.write

    def write_late(*args: Any, **options: Any) -> None:
        refused.append(refusal())
        write(*args, **options)

    def refusal() -> str:
        with pytest.raises(NotFound) as error:
            store.acquire(old.image.id, "c" * 64)
        return str(error.value)

    refused: list[str] = []
    monkeypatch.setattr(store._file, "write", write_late)
    await store.remove("demo:1")
    assert refused == [f"No such image: {old.image.id}"]


async def test_killed_unpacker_leaves_no_files(store: ImageStore, tmp_path: Path) -> None:
    big = tar(*(entry(f"f{n}", os.urandom(20_000)) for n in range(1500)))
    async with asyncio.TaskGroup() as group:
        task = group.create_task(failing(store, big))
        pid = await unpacker(os.getpid())
        os.kill(pid, signal.SIGKILL)
    assert "exited with code -9" in task.result()
    assert files(tmp_path / "images") == set()


async def failing(store: ImageStore, layer: bytes) -> str:
    with pytest.raises(Exception, match="could not be unpacked") as failed:
        await store.load(pieces(docker_archive(layer), 1 << 20))
    return str(failed.value)


async def unpacker(parent: int) -> int:
    """Wait for the unpacker child process and return its PID."""
    return (await until(lambda: unpackers(parent), seconds=20, pause=0.005))[0]


def unpackers(parent: int) -> list[int]:
    children = Path(f"/proc/{parent}/task/{parent}/children").read_text().split()
    commands = {int(pid): Path(f"/proc/{pid}/cmdline").read_bytes() for pid in children}
    return [pid for pid, command in commands.items() if b"unpack.py" in command]


async def test_open_removes_crash_leftovers(store: ImageStore, tmp_path: Path) -> None:
    root = tmp_path / "images"
    [loaded] = await store.load(pieces(docker_archive(BASE)))
    before = files(root)
    (root / "tmp/left").mkdir()
    (root / "blobs/sha256" / ("a" * 64)).write_bytes(b"no record")
    (root / "layers" / ("b" * 64)).mkdir()
    again = await opened(root)
    assert files(root) == before
    assert again.find("demo:1") == loaded.image


async def test_missing_layer_is_unpacked_on_demand(store: ImageStore, tmp_path: Path) -> None:
    [loaded] = await store.load(pieces(docker_archive(BASE)))
    store._content.layers.delete(sha(BASE))
    again = await opened(tmp_path / "images")
    [path] = await again.layers(loaded.image.id)
    assert (path / "etc/a").read_bytes() == b"lower"


async def test_cancelled_load_leaves_no_files(store: ImageStore, tmp_path: Path) -> None:
    big = tar(*(entry(f"f{n}", os.urandom(20_000)) for n in range(1500)))
    async with asyncio.TaskGroup() as group:
        task = group.create_task(store.load(pieces(docker_archive(big), 1 << 20)))
        await unpacker(os.getpid())
        task.cancel()
    assert files(tmp_path / "images") == set()


async def test_saved_archive_loads_as_same_images(store: ImageStore, tmp_path: Path) -> None:
    await store.load(pieces(docker_archive(BASE, TOP, tags=("demo:1", "demo:2", "other:1"))))
    before = store.find("demo:1")
    async with store.saved_archive(["demo", before.id]) as archive:
        whole = b"".join([data async for data in archive])
    again = await opened(tmp_path / "again")
    await again.load(pieces(whole))
    found = again.find("demo:2")
    assert (found.id, found.layers) == (before.id, before.layers)
    assert found.repo_tags == ("demo:1", "demo:2")
    async with store.saved_archive(["other:1"]) as archive:
        names = await again.load(pieces(b"".join([data async for data in archive])))
    assert [result.line for result in names] == ["Loaded image: other:1"]
    for wrong in (["nope"], []):
        with pytest.raises(NotFound):
            async with store.saved_archive(wrong):
                pass


async def test_temporary_directory_is_removed_despite_cancellation(
    store: ImageStore,
) -> None:
    loop = asyncio.get_running_loop()
    loop.set_default_executor(ThreadPoolExecutor(1))
    entered, leaving = asyncio.Event(), asyncio.Event()
    places: list[Path] = []

    async def use() -> None:
        async with store.temporary_directory() as work:
            places.append(work)
            entered.set()
            await leaving.wait()

    async with asyncio.TaskGroup() as group:
        task = group.create_task(use())
        await entered.wait()
        group.create_task(asyncio.to_thread(time.sleep, 0.2))
        await asyncio.sleep(0.05)
        leaving.set()
        await asyncio.sleep(0.05)  # the removal is queued behind the only thread
        task.cancel()
    assert task.cancelled()
    assert not places[0].exists()


async def test_zstd_archive_of_many_frames_is_loaded(store: ImageStore) -> None:
    plain, skippable = docker_archive(BASE), b"\x50\x2a\x4d\x18\x02\0\0\0ab"
    frames = [skippable + packed(plain[at : at + 99]) for at in range(0, len(plain), 99)]
    [loaded] = await store.load(pieces(b"".join(frames), 3))
    assert loaded.image.repo_tags == ("demo:1",)
