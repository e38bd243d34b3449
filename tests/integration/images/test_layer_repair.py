"""Loads, pulls, builds and failing tasks repair the unpacked files of layers."""

import asyncio
import os
import shutil
import tarfile
from unittest.mock import Mock

import pytest

from agent.disk.overlay_attributes import OPAQUE
from agent.images import repair, store
from agent.images.image_maker import Draft, ImageMaker
from agent.images.on_disk import layers
from agent.images.on_disk.blobs import BlobStore, LostBlob
from agent.images.on_disk.suspects import FAILURES, Suspect
from agent.images.repair import ImageRepair
from shoal.common.clock import SystemClock
from shoal.common.host.host_problems import HostProblems
from shoal.common.linux import libc
from shoal.model.container import ContainerConfig
from shoal.model.errors import ResourceExhausted
from shoal.model.formats.registry_auth import RegistryAuth
from tests.damage.file_damage import ALL_DAMAGES, zeroed
from tests.integration.images.damaged_store import BASE, TOP, Host
from tests.integration.images.small_registry import Registry
from tests.unit.agent.images.crafting import (
    docker_archive,
    entry,
    folder,
    oci_image,
    pieces,
    sha,
    tar,
)

pytestmark = pytest.mark.root

VARIED = tar(
    *(folder(name) for name in ("bin", "opaque", "tree", "tree/inner", "private")),
    entry("bin/tool", b"program", mode=0o4755, pax_headers={"SCHILY.xattr.user.a": "b"}),
    entry("bin/twin", type=tarfile.LNKTYPE, linkname="bin/tool"),
    entry("bin/link", type=tarfile.SYMTYPE, linkname="tool"),
    entry("bin/.wh.gone"),
    entry("opaque/.wh..wh..opq"),
    entry("tree/inner/file", b"deep", uid=7),
    entry("pipe", type=tarfile.FIFOTYPE),
    *(entry(way, b"content") for way in ALL_DAMAGES),
)


@pytest.fixture
async def host(tmp_path):
    return await Host(tmp_path).start()


@pytest.fixture
async def pulled(host):
    """The name of an image that the host has pulled, with a login."""
    host.registry = registry = Registry()
    manifest, registry.blobs = oci_image(BASE, TOP)
    registry.put("1", manifest)
    async with registry.serving() as address:
        await host.store.pull(f"{address}/x:1")
        yield f"{address}/x:1"


def listing(layer):
    def facts(path):
        status = path.lstat()
        content = (
            os.readlink(path) if path.is_symlink() else path.is_file() and path.read_bytes()
        )
        names = os.listxattr(path, follow_symlinks=False)
        time = 0 if path.is_char_device() else status.st_mtime  # whiteouts have none
        return status.st_mode, status.st_uid, status.st_nlink, time, content, names

    return {str(path.relative_to(layer)): facts(path) for path in layer.rglob("*")}


async def test_load_repairs_every_difference_and_follows_no_link(host, tmp_path):
    await host.store.load(pieces(docker_archive(VARIED)))
    layer, right = host.layer(VARIED), listing(host.layer(VARIED))
    (outside := tmp_path / "outside").mkdir()
    (outside / "inner").write_bytes(b"of the host")
    for way, damage in ALL_DAMAGES.items():
        damage(layer / way)
    zeroed(layer / "bin/tool")
    for name in ("bin/link", "bin/gone", "pipe"):
        (layer / name).unlink()
    (layer / "bin/extra").touch()
    os.removexattr(layer / "opaque", OPAQUE)
    (layer / "private").chmod(0)
    shutil.rmtree(layer / "tree")
    (layer / "tree").symlink_to(outside)

    await host.store.load(pieces(docker_archive(VARIED)))

    assert listing(layer) == right
    assert (outside / "inner").read_bytes() == b"of the host"
    assert not list((host.images / "tmp").iterdir())


async def test_layer_is_repaired_under_a_mounted_overlay(host, tmp_path):
    await host.store.load(pieces(archive := docker_archive(BASE, TOP)))
    zeroed(host.layer(TOP) / "etc/c")
    zeroed(host.blob(sha(TOP)))
    options = f"lowerdir={host.layer(TOP)}:{host.layer(BASE)}"
    (merged := tmp_path / "merged").mkdir()
    libc.mount("overlay", merged, libc.MS_RDONLY, "overlay", options)
    try:
        with (merged / "etc/d").open("rb") as in_use:
            await host.store.load(pieces(archive))
            assert in_use.read() == b"more"
        assert (merged / "etc/c").read_bytes() == b"upper"
        assert sorted(os.listdir(merged / "etc")) == ["b", "c", "d"]
    finally:
        libc.detach_mount(merged)
    assert host.blob(sha(TOP)).read_bytes() == TOP
    assert not host.problems()


async def test_second_verification_unpacks_nothing(host, monkeypatch):
    [loaded] = await host.store.load(pieces(docker_archive(BASE)))
    assert await host.store.verify(loaded.image.id) == {}
    monkeypatch.setattr(layers, "running_unpacker", Mock(side_effect=AssertionError))
    assert await host.store.verify(loaded.image.id) == {}


async def test_load_without_room_fails_only_for_a_changed_layer(host, monkeypatch):
    await host.store.load(pieces(archive := docker_archive(BASE)))
    monkeypatch.setattr(shutil, "disk_usage", lambda _: Mock(free=0, total=1 << 30))
    await host.store.load(pieces(archive))
    (host.layer(BASE) / "etc/a").write_bytes(b"")
    with pytest.raises(ResourceExhausted, match="may be damaged, and the disk has no room"):
        await host.store.load(pieces(archive))


@pytest.mark.parametrize(
    "disk",
    [
        pytest.param(Mock(free=1 << 30, total=100 << 30), id="under 2 % would stay free"),
        pytest.param(Mock(free=(16 << 20) + 4096, total=1 << 20), id="no block for each file"),
    ],
)
async def test_layer_check_does_not_use_up_the_disk(host, monkeypatch, disk):
    await host.store.load(pieces(archive := docker_archive(BASE)))
    monkeypatch.setattr(shutil, "disk_usage", lambda _: disk)
    (host.layer(BASE) / "etc/a").write_bytes(b"")
    with pytest.raises(ResourceExhausted, match="no room"):
        await host.store.load(pieces(archive))


@pytest.mark.parametrize(
    "members",
    [
        pytest.param([entry("a", b"first"), entry("a", b"second")], id="path twice"),
        pytest.param(
            [entry("d/a", b"first"), entry("d", type=tarfile.SYMTYPE, linkname="b")],
            id="replaced directory",
        ),
        pytest.param(
            [entry("a", b"1st"), entry("b", type=tarfile.LNKTYPE, linkname="a"), entry("a")],
            id="replaced hard link",
        ),
        pytest.param([entry(".", type=tarfile.DIRTYPE, mtime=1 << 32)], id="future time"),
    ],
)
async def test_unusual_intact_layer_does_not_look_changed(host, members):
    await host.store.load(pieces(docker_archive(layer := tar(*members, entry("z", b"z")))))
    stored = host.store._content.layers
    assert not await stored.looks_changed(sha(layer))
    await stored.verify(sha(layer), sha(layer))
    assert not await stored.looks_changed(sha(layer))
    (host.layer(layer) / "z").write_bytes(b"y")
    assert await stored.looks_changed(sha(layer))


async def test_layer_stored_while_the_clock_was_ahead_does_not_look_changed(host):
    await host.store.load(pieces(docker_archive(BASE)))
    os.utime(host.blob(sha(BASE)), (1 << 32, 1 << 32))
    assert not await host.store._content.layers.looks_changed(sha(BASE), sha(BASE))


@pytest.fixture
def large(monkeypatch):
    """Makes each image count as large."""
    monkeypatch.setattr(store, "_SMALL_IMAGE_BYTES", 0)


def damage_unseen(host):
    """Change a file of TOP as a disk does: sizes and times do not show it."""
    zeroed(file := host.layer(TOP) / "etc/c")
    host.layer(TOP).with_suffix(".json").touch()
    return file


async def test_pull_of_large_intact_image_reads_no_layer(host, pulled, large, monkeypatch):
    read = Mock(wraps=BlobStore.check)
    monkeypatch.setattr(BlobStore, "check", lambda *arguments: read(*arguments))
    monkeypatch.setattr(layers, "tree_digest", Mock(side_effect=AssertionError))
    manifest, blobs = oci_image(BASE)
    host.registry.blobs |= blobs
    host.registry.put("2", manifest)
    for name in (pulled, pulled.replace("x:1", "x:2")):
        await host.store.pull(name)
    assert list(blobs)[1] not in [call.args[1] for call in read.call_args_list]


@pytest.mark.parametrize("damaged", ["file", "blob", "file and blob"])
async def test_pull_of_large_image_repairs_what_looks_changed(host, pulled, large, damaged):
    file, blob = host.layer(TOP) / "etc/c", host.blob(list(host.registry.blobs)[2])
    before = blob.read_bytes()
    for name in damaged.split(" and "):
        zeroed({"file": file, "blob": blob}[name])
    await host.store.pull(pulled)
    assert (file.read_bytes(), blob.read_bytes()) == (b"upper", before)
    assert not host.problems()


async def test_pull_of_small_image_repairs_unseen_damage_at_once(host, pulled):
    file = damage_unseen(host)
    await host.store.pull(pulled)
    assert file.read_bytes() == b"upper"


async def test_pull_of_large_image_repairs_unseen_damage_in_background(host, pulled, large):
    file = damage_unseen(host)
    await host.store.pull(pulled)
    await ImageRepair(host.store, HostProblems(host.run)).repair()
    assert file.read_bytes() == b"upper"
    assert str(file) in host.problems()[0].reason


async def test_pull_of_another_image_repairs_shared_layer(host, pulled):
    manifest, blobs = oci_image(BASE)
    host.registry.blobs |= blobs
    host.registry.put("2", manifest)
    for file in (host.layer(BASE) / "etc/b", host.blob(list(blobs)[1])):
        zeroed(file)
    await host.store.pull(pulled.replace("x:1", "x:2"))
    assert (host.layer(BASE) / "etc/b").read_bytes() == b"lower"
    await host.saved(pulled)


async def test_pull_for_a_task_reads_no_layer(host, pulled, monkeypatch):
    monkeypatch.setattr(layers, "tree_digest", Mock(side_effect=AssertionError))
    manifest, blobs = oci_image(BASE)
    host.registry.blobs |= blobs
    host.registry.put("2", manifest)
    for name in (pulled, pulled.replace("x:1", "x:2")):
        await host.store.pull(name, verify=False)


async def test_same_layer_of_a_build_and_cached_step_are_repaired(host):
    maker, draft = ImageMaker(host.store, SystemClock()), Draft(config=ContainerConfig())
    image, file = await maker.make(draft, pieces(BASE)), host.layer(BASE) / "etc/a"
    zeroed(file)
    blob = host.blob(host.store.manifest_and_config(image.id)[0].layers[0].digest)
    whole = blob.read_bytes()
    zeroed(blob)
    await maker.make(draft, pieces(BASE))
    assert (file.read_bytes(), blob.read_bytes()) == (b"lower", whole)

    file.write_bytes(b"")
    assert await host.store.can_reuse(image, image.layers)
    assert file.read_bytes() == b"lower"
    file.write_bytes(b"")
    zeroed(blob)
    assert not await host.store.can_reuse(image, image.layers)


async def test_large_damaged_blob_is_cut_short_while_it_is_sent(host):
    await host.store.load(pieces(docker_archive(large := tar(entry("f", b"x" * 3_000_000)))))
    assert b"".join([c async for c in host.store.checked_chunks(sha(large))]) == large
    zeroed(host.blob(sha(large)))
    sent = []

    async def send():
        async for chunk in host.store.checked_chunks(sha(large)):
            sent.append(len(chunk))  # noqa: PERF401 - it is cut short

    with pytest.raises(LostBlob):
        await send()
    assert 0 < sum(sent) < len(large)
    assert not host.store.has_blob(sha(large))


def fail(host, name, auth=None):
    for _ in range(FAILURES):
        suspect = Suspect(image_id=host.store.find(name).id, name=name, auth=auth)
        host.store.suspects.task_failed(suspect)


async def test_failing_tasks_get_their_image_repaired_and_named(host, pulled, monkeypatch):
    repairing = ImageRepair(host.store, HostProblems(host.run))
    zeroed(file := host.layer(TOP) / "etc/c")
    fail(host, pulled)
    assert await repairing.repair()
    assert file.read_bytes() == b"upper"
    (notice,) = host.problems()
    assert notice.title == f"The image {pulled} was damaged, and is repaired"
    assert str(file) in notice.reason
    later = repair.monotonic() + repair.NOTICE_SECONDS
    monkeypatch.setattr(repair, "monotonic", lambda: later)
    await repairing.repair()
    assert not host.problems()


async def test_whole_image_is_verified_once(host, pulled):
    fail(host, pulled)
    await ImageRepair(host.store, HostProblems(host.run)).repair()
    assert not host.problems()
    fail(host, pulled)
    assert host.store.suspects.take() is None


async def test_lost_blob_is_fetched_with_the_credentials_of_the_task(host, pulled):
    repairing = ImageRepair(host.store, HostProblems(host.run))
    host.registry.locked = "Basic"
    zeroed(file := host.layer(TOP) / "etc/c")
    host.blob(list(host.registry.blobs)[2]).unlink()
    assert not await repairing.repair()
    fail(host, pulled, RegistryAuth(username="me", password="pass word"))
    assert await repairing.repair()
    assert file.read_bytes() == b"upper"
    assert [problem.id.partition("/")[0] for problem in host.problems()] == ["image-repaired"]


async def test_blob_that_a_save_finds_damaged_is_fetched_in_the_background(host, pulled):
    asked = asyncio.Event()

    async def before_blob(_):
        asked.set()

    host.registry.before_blob = before_blob
    async with asyncio.TaskGroup() as group, asyncio.timeout(30):
        running = group.create_task(ImageRepair(host.store, HostProblems(host.run)).run())
        zeroed(host.blob(list(host.registry.blobs)[2]))
        with pytest.raises(LostBlob):
            await host.saved(pulled)
        await asked.wait()
        running.cancel()


async def test_blobs_of_an_interrupted_first_load_are_no_lost_images(host, tmp_path):
    await host.store.load(pieces(docker_archive(BASE)))
    new = await Host(tmp_path / "new").start()
    shutil.copytree(host.images / "blobs", new.images / "blobs", dirs_exist_ok=True)
    await new.start()
    assert (new.problems(), list(new.store.list())) == ((), [])
