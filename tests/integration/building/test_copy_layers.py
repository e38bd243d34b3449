"""The layers of a COPY in a real store: their files, their reuse, and their removal."""

import os
import random
import stat
import struct
import subprocess
import tarfile
from collections.abc import Iterator, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from agent.build.builder import copy_layers, layer_split
from agent.build.builder.cache.remote_cache import CachedImage, RemoteCache
from agent.build.builder.cache.steps import BuildCache
from agent.build.builder.copy_layers import CopyLayers
from agent.build.builder.copy_plan import Copy, CopyItem
from agent.build.builder.mounted_image import mount_layers
from agent.build.builder.sources import files as sources
from agent.images.image import Image
from agent.images.image_maker import ImageMaker
from agent.images.layer_archives import read_chunks
from agent.images.manifest import parse_config
from agent.images.on_disk.from_records import is_next_step
from agent.images.store import ImageStore
from shoal.common.clock import SystemClock
from shoal.model.errors import InvalidArgument, ResourceExhausted
from tests.integration.building.test_cache import step
from tests.integration.images.test_store import opened

pytestmark = pytest.mark.root

_TIME = 1_700_000_000
_NOW = _TIME + 1000
"""The copies' SOURCE_DATE_EPOCH, and so the time of the directories that they create."""


class Host:
    """An image store, and the archives that its last copy has written."""

    def __init__(self, directory: Path, store: ImageStore) -> None:
        self.directory, self.store = directory, store
        self.maker = ImageMaker(store, SystemClock())
        self.written = 0

    async def copy(
        self,
        parent: Image | None,
        root: Path,
        *wanted: str,
        to: str = "/app",
        steps: int = 1,
        reuses: bool = True,
        **rules: Any,
    ) -> Image:
        found = [sources.find_path(root, path) for path in wanted or ("",)]
        items = [CopyItem(root=root, source=source, destination=to) for source in found]
        layers = CopyLayers(self.store, self.maker, SystemClock(), steps, reuses=reuses)
        below = await self.store.layers(parent.id) if parent else ()
        run, self.written = copy_layers._run, 0

        async def counted(work: Path, copy: Copy, jobs: Any) -> Any:
            self.written += len(jobs)
            return await run(work, copy, jobs)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(copy_layers, "_run", counted)
            async with mount_layers(self.directory / "work", below) as mounted:
                copy, draft = Copy(items=items, **rules), step(parent, "COPY")
                return await layers.make(parent, draft, mounted.root, copy, _NOW)

    async def files(self, image: Image) -> dict[str, Any]:
        layers = await self.store.layers(image.id)
        async with mount_layers(self.directory / "view", layers) as mounted:
            return describe(mounted.root)

    def blobs(self, image: Image) -> list[Path]:
        manifest, _ = self.store.manifest_and_config(image.id)
        return [self.store.blob_path(layer.digest) for layer in manifest.layers]

    def names_in_layers(self, image: Image) -> list[str]:
        names = []
        for blob in self.blobs(image):
            with tarfile.open(blob) as archive:
                names += [member.name for member in archive if not member.isdir()]
        return names


def describe(root: Path) -> dict[str, Any]:
    found, first_names = {}, {}
    for path in sorted(root.rglob("*")):
        status, name = path.lstat(), str(path.relative_to(root))
        content: Any = os.readlink(path) if path.is_symlink() else None
        if stat.S_ISREG(status.st_mode):
            first = first_names.setdefault(status.st_ino, name)
            content = (path.read_bytes(), status.st_nlink, first)
        names = os.listxattr(path, follow_symlinks=False)
        attributes = {name: os.getxattr(path, name) for name in names}
        facts = (status.st_mode, status.st_uid, status.st_gid, status.st_mtime)
        found[name] = (*facts, content, attributes)
    return found


def write(root: Path, files: Mapping[str, str]) -> Path:
    """Write files, directories (`name/`) and links (`->target`), all with the same time."""
    for name, content in files.items():
        path = root / name
        (path if name.endswith("/") else path.parent).mkdir(parents=True, exist_ok=True)
        if content.startswith("->"):
            path.symlink_to(content[2:])
        elif not name.endswith("/"):
            path.write_text(content)
    for path in (root, *root.rglob("*")):
        os.utime(path, (_TIME, _TIME), follow_symlinks=False)
    return root


@pytest.fixture
async def host(tmp_path: Path) -> Host:
    return Host(tmp_path, await opened(tmp_path / "store"))


@pytest.fixture
def large(tmp_path: Path) -> Path:
    """A context with small directories, a large one, and a file of each unusual kind."""
    files = {f"src/{n // 10}/{n}": f"{n:03}" for n in range(400)}
    files |= {f"flat/{n}": "" for n in range(200)}
    files |= {"src/1/video": "v" * (1 << 20), "src/2/link": "->../1", "src/3/empty/": ""}
    files |= {"src/4/gr\u00f6\udcdf": "x", f"src/5/{'long' * 50}/{'name' * 60}": "x"}
    files |= {
        "src/1/holes": "\0" * 600_000 + "x" + "\0" * 5000,
        "src/1/zeros": "\0" * (1 << 18),
    }
    root = write(tmp_path / "large", files)
    os.link(root / "src/6/60", root / "src/7/twin")
    os.mkfifo(root / "src/8/pipe")
    for name in ("src/9/90", "src/9", "src"):
        os.chown(root / name, 7, 8)
        (root / name).chmod(0o6751)
        os.setxattr(root / name, "user.note", b"\xff")
    write(root, {})
    dice = random.Random(1)
    for path in sorted(root.rglob("*")):
        os.utime(path, (0, _TIME - dice.randrange(1000)), follow_symlinks=False)
    return root


async def test_large_copy_has_the_files_of_its_source_here_and_elsewhere(
    host: Host, large: Path, tmp_path: Path
) -> None:
    image = await host.copy(None, large, to="/")
    assert 8 <= len(image.layers) <= layer_split.MAX_LAYERS
    assert [entry.empty_layer for entry in image.history] == [False] * len(image.layers)
    assert await host.files(image) == describe(large)
    names = host.names_in_layers(image)
    assert len(names) == len(set(names))
    other = Host(tmp_path, await opened(tmp_path / "other"))
    archives = map(read_chunks, host.blobs(image))
    unpacked = await other.maker.remake(step(None, "COPY"), archives)
    assert (unpacked.layers, unpacked.layer_sizes) == (image.layers, image.layer_sizes)
    assert await other.files(unpacked) == describe(large)


@pytest.mark.slow
async def test_changed_file_repeats_only_its_layer_also_after_a_restart(
    host: Host, large: Path, tmp_path: Path
) -> None:
    first = await host.copy(None, large)
    status = (large / "src/20/200").stat()
    (large / "src/20/200").write_text("new")
    os.utime(large / "src/20/200", (0, status.st_mtime))
    host = Host(tmp_path, await opened(tmp_path / "store"))
    second = await host.copy(None, large)
    assert (host.written, len(set(second.layers) - set(first.layers))) == (1, 1)
    uncached = await host.copy(None, large, reuses=False)
    assert (host.written, uncached.layers) == (len(first.layers), second.layers)


@pytest.mark.slow
async def test_deleted_file_is_in_no_layer_and_new_times_are_copied(
    host: Host, large: Path
) -> None:
    await host.copy(None, large, to="/")
    (large / "flat/5").unlink()
    os.utime(large / "flat", (_TIME + 1, _TIME + 1))
    os.utime(large / "src/20/200", (_TIME + 2, _TIME + 2))
    image = await host.copy(None, large, to="/")
    assert host.written <= 3
    assert not {"flat/5", "flat/.wh.5"} & set(host.names_in_layers(image))
    assert await host.files(image) == describe(large)


async def test_copy_from_a_stage_reuses_its_layers(host: Host, large: Path) -> None:
    first = await host.copy(None, large, owner=(0, 0))
    layers = await host.store.layers(first.id)
    async with mount_layers(host.directory / "stage", layers) as stage:
        second = await host.copy(None, stage.root, "app")
    assert (host.written, second.layers) == (0, first.layers)


async def test_file_in_the_outermost_directory_repeats_only_the_top_layer(
    host: Host, large: Path
) -> None:
    first = await host.copy(None, large)
    (large / "stamp").write_text("1")
    second = await host.copy(None, large)
    assert (host.written, second.layers[:-1]) == (1, first.layers[:-1])


@pytest.mark.slow
async def test_layers_and_recipes_go_with_their_last_image(host: Host, large: Path) -> None:
    first = await host.copy(None, large)
    (large / "flat/5").write_text("new")
    second = await host.copy(None, large)
    await host.store.remove(first.id)
    directory = host.directory / "store" / "layers"
    assert len(os.listdir(directory)) == 4 * len(second.layers)
    await host.store.remove(second.id)
    assert not os.listdir(directory)
    assert (await host.copy(None, large)).layers == second.layers


@pytest.mark.slow
async def test_reused_layers_survive_a_removal_during_the_copy(
    host: Host, large: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, run = await host.copy(None, large, to="/"), copy_layers._run

    async def remove_and_run(*arguments: Any) -> Any:
        await host.store.remove(first.id)
        return await run(*arguments)

    monkeypatch.setattr(copy_layers, "_run", remove_and_run)
    os.utime(large / "flat/5", (5, 5))
    assert await host.files(await host.copy(None, large, to="/")) == describe(large)


async def test_failed_copy_leaves_no_layer(host: Host, large: Path) -> None:
    write(large, {"n/" * 201: ""})
    with pytest.raises(InvalidArgument, match="deeper than 200 directories"):
        await host.copy(None, large)
    with (large / "sparse").open("wb") as file:
        file.truncate(1 << 40)
    with pytest.raises(ResourceExhausted, match="larger than"):
        await host.copy(None, large)
    for name in ("layers", "tmp", "blobs/sha256"):
        assert not os.listdir(host.directory / "store" / name)


@pytest.mark.slow
async def test_copy_is_one_layer_if_small_or_short_of_room(host: Host, large: Path) -> None:
    assert len((await host.copy(None, large, "flat")).layers) == 1
    whole = await host.copy(None, large, steps=110)
    assert len(whole.layers) == 1
    assert await host.files(whole) == await host.files(await host.copy(None, large))
    image = None
    for _ in range(6):
        image = await host.copy(image, large)
    assert len(image.layers) < 64 + 3


@pytest.mark.slow
async def test_caches_recreate_a_step_with_all_its_layers(
    host: Host, large: Path, tmp_path: Path
) -> None:
    image = await host.copy(None, large)
    last = await host.maker.make(step(image, "ENV"), None)
    manifest, config = host.store.manifest_and_config(last.id)
    remote = CachedImage(
        config=parse_config(config),
        layers=manifest.layers,
        read=lambda layer: read_chunks(host.store.blob_path(layer.digest)),
    )
    draft, other = step(None, "COPY"), Host(tmp_path, await opened(tmp_path / "other"))
    assert (await RemoteCache(other.maker, [remote]).find(None, draft)).id == image.id
    assert await RemoteCache(other.maker, [remote]).find(None, step(None, "ADD")) is None
    cache = BuildCache(host.store, host.maker, [last])
    assert (await cache._find_in_history(None, draft)).id == image.id
    # Version 0.3 takes one layer, from the first entry after the parent's, if its key matches.
    assert image.history[0].cache_key != draft.cache_key
    ids = [row.id for row in host.store.history(last.id)]
    assert ids == [last.id, image.id, *["<missing>"] * (len(image.layers) - 1)]
    assert is_next_step(image, replace(image, history=()))
    assert not is_next_step(last, replace(image, history=()))


@pytest.mark.slow
async def test_large_copy_with_an_owner_keeps_parents_and_capabilities(
    host: Host, large: Path, tmp_path: Path
) -> None:
    root = write(tmp_path / "base", {"tmp/home/": "", "home": "->tmp/home"})
    (root / "tmp").chmod(0o1777)
    os.chown(root / "tmp/home", 5, 6)
    base = await host.copy(None, root, to="/")
    capability = struct.pack("<5I", 0x02000001, 1 << 10, 0, 0, 0)  # cap_net_bind_service=ep
    os.setxattr(large / "src/6/60", "security.capability", capability)
    (large / "src/6/60").chmod(0o4755)
    image = await host.copy(base, large, to="/home", owner=(3_000_000, 9), is_buildkit=True)
    other = Host(tmp_path, await opened(tmp_path / "other"))
    archives = map(read_chunks, host.blobs(image))
    found = await other.files(await other.maker.remake(step(None, "COPY"), archives))
    assert found == await host.files(image)
    for name, before in (await host.files(base)).items():
        assert found[name][:3] == before[:3]
    twin = found["tmp/home/src/7/twin"]
    assert twin[:3] == (stat.S_IFREG | 0o4755, 3_000_000, 9)
    assert twin[5] == {"security.capability": capability}


@pytest.fixture
def two_file_systems(tmp_path: Path) -> Iterator[Path]:
    root = write(tmp_path / "context", {"a/": "", "b/": ""})
    with ExitStack() as stack:
        for directory in root.iterdir():
            subprocess.run(["mount", "-t", "tmpfs", "tmpfs", directory], check=True)
            stack.callback(subprocess.run, ["umount", directory], check=True)
            (directory / "1").write_text(directory.name)
            os.link(directory / "1", directory / "2")
        yield root


async def test_equal_inode_numbers_of_two_file_systems_are_no_hard_link(
    host: Host, two_file_systems: Path
) -> None:
    found = await host.files(await host.copy(None, two_file_systems, to="/"))
    assert (found["a/2"][4], found["b/2"][4]) == ((b"a", 2, "a/1"), (b"b", 2, "b/1"))


async def test_later_sources_replace_earlier_ones_and_the_image(
    host: Host, tmp_path: Path
) -> None:
    files = {"real/d/old": "", "real/kept": "", "real/f": "", "app": "->/../real"}
    base = await host.copy(None, write(tmp_path / "base", files), to="/")
    files = {"1/d": "file", "1/f/in": "", "1/same": "1", "2/d/new": "", "2/same": "2"}
    image = await host.copy(base, write(tmp_path / "context", files), "1", "2")
    found = await host.files(image)
    names = ("", "/d", "/d/new", "/f", "/f/in", "/kept", "/same")
    assert list(found) == ["app", *(f"real{name}" for name in names)]
    assert found["real/same"][4][0] == b"2"
    assert (found["real"][3], found["real/d"][3]) == (_NOW, _TIME)
    with pytest.raises(InvalidArgument, match="cannot replace the directory 'd' by a file"):
        await host.copy(base, tmp_path / "context", "1", is_buildkit=True)
