"""Unpacks each layer once into `layers/<hex>/`, a lower directory for overlay mounts.

A child process (`agent.images.unpack`) unpacks it into `tmp/`. After its diff id was checked,
a rename puts it in place, so every directory there is complete and correct. `<hex>` is the diff
id; `<hex>.json` beside the directory holds the layer's size, and `<hex>.digests` what builds
have read of its files. An empty file `<hex>.<recipe>` says that a build on this host wrote the
layer from that recipe (`agent.build.builder.copy_layers`).
"""

import asyncio
import os
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path

import msgspec

from agent.disk.tree_removal import remove_tree, temporary_directory
from agent.images import zstd
from agent.images.blobs import BlobStore
from agent.images.manifest import Descriptor
from agent.images.progress import run_concurrently
from agent.images.unpacker import Unpacker, running_unpacker
from agent.images.written_files import LayerFiles
from shoal.common.aio.uninterrupted import open_in_thread, uninterrupted
from shoal.common.linux.libc import sync_file_system
from shoal.common.linux.synced_files import sync_directory
from shoal.common.random_values import new_hex_id
from shoal.model.errors import InvalidArgument

_GIB = 1 << 30
_GZIP = b"\x1f\x8b"
_PROGRESS_SECONDS = 1.0
_SYNC_SECONDS = 2.0

OnLayer = Callable[[Descriptor, int], None]  # with the bytes that are unpacked


class LayerLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Limits for one layer: sizes in bytes, `cpu` in seconds, `memory` of the child process."""

    bytes: int = 128 * _GIB  # above `project_binds.MAX_CONTENT_BYTES`
    file: int = 128 * _GIB
    members: int = 2_000_000
    path: int = 4000
    memory: int = _GIB // 2
    cpu: int = 3600


class Unpacked(msgspec.Struct, frozen=True, kw_only=True):
    """The child's result: size of all files, number of archive members, and the diff id."""

    size: int
    members: int
    diff_id: str
    blob: str = ""  # unused, but earlier versions need the field in `<hex>.json`


def digests_file(layer: Path) -> Path:
    """Return where builds may keep the digests of a layer's files."""
    return layer.with_suffix(".digests")


class LayerStore:
    """The unpacked layers of one directory. It unpacks up to `parallel` layers at once."""

    def __init__(
        self, root: Path, tmp: Path, blobs: BlobStore, limits: LayerLimits, parallel: int = 2
    ) -> None:
        self._root = root
        self._tmp = tmp
        self._blobs = blobs
        self._limits = limits
        self._slots = asyncio.Semaphore(parallel)
        self._unpackers = asyncio.Semaphore(parallel)
        self._locks = weakref.WeakValueDictionary[str, asyncio.Lock]()

    def prepare(self) -> None:
        self._root.mkdir(parents=True, exist_ok=True, mode=0o700)

    def path(self, diff_id: str) -> Path:
        """Return the directory of a layer, whether it exists or not."""
        return self._root / diff_id.removeprefix("sha256:")

    def has(self, diff_id: str) -> bool:
        return self.path(diff_id).is_dir()

    def size(self, diff_id: str) -> int:
        """Return the bytes of the layer's files, or 0 if it is not unpacked."""
        try:
            content = self._size_file(diff_id).read_bytes()
        except FileNotFoundError:
            return 0
        return msgspec.json.decode(content, type=Unpacked).size

    def diff_ids(self) -> set[str]:
        names = {Path(entry.name).stem for entry in os.scandir(self._root)}
        return {f"sha256:{name}" for name in names}

    def delete(self, diff_id: str) -> None:
        """Delete a layer. No overlay may use it any more."""
        path = self.path(diff_id)
        if path.is_dir():
            trash = self._tmp / new_hex_id()  # no new directory: the disk may be full
            path.rename(trash)  # atomic: a half-deleted layer must not keep its name
            remove_tree(trash)
        self._size_file(diff_id).unlink(missing_ok=True)
        digests_file(path).unlink(missing_ok=True)

    async def ensure_unpacked(
        self, blobs: Mapping[str, Descriptor], on_read: OnLayer = lambda *_: None
    ) -> None:
        """Unpack the layers that are missing, given by diff id, and sync them together.

        Concurrent calls for the same layer share the work.
        """
        blobs = {diff_id: blob for diff_id, blob in blobs.items() if not self.has(diff_id)}
        async with self._missing(blobs) as missing:
            for diff_id in blobs.keys() - missing:
                on_read(blobs[diff_id], blobs[diff_id].size)
            if missing:
                await self._unpack_all({one: blobs[one] for one in missing}, on_read)

    async def unpack_arriving(
        self, file: Path, write: Callable[[], Awaitable[None]], target: Path
    ) -> tuple[str, LayerFiles]:
        """Unpack a tar file while `write` fills it; return its diff id and files for `adopt`.

        It takes no slot, so that a slow sender holds up nobody else.
        """
        unpacked = asyncio.Future[tuple[str, LayerFiles]]()

        async def unpack() -> None:
            unpacked.set_result(
                await unpacker.unpack("the archive", content.fileno(), target, write)
            )

        async def sync_meanwhile() -> None:
            """Keep the disk busy: the kernel would leave gigabytes for the last sync."""
            while not (await asyncio.wait([unpacked], timeout=_SYNC_SECONDS))[0]:
                await asyncio.to_thread(sync_file_system, self._root)

        await uninterrupted(asyncio.to_thread(target.mkdir, mode=0o755))
        with await open_in_thread(lambda: file.open("w+b")) as content:
            async with running_unpacker(self._limits) as unpacker:
                await run_concurrently((unpack(), sync_meanwhile()))
        return unpacked.result()

    def add_recipes(self, recipes: Mapping[str, str]) -> None:
        """Record the recipe of each layer. A power cut may lose it, which only costs time."""
        for diff_id, recipe in recipes.items():
            self.path(diff_id).with_suffix(f".{recipe}").touch()

    def find_recipes(self, recipes: Collection[str]) -> dict[str, str]:
        """Return the diff id for each recipe that is known. Its layer may be gone."""
        names = (name.partition(".") for name in os.listdir(self._root))
        return {recipe: f"sha256:{layer}" for layer, _, recipe in names if recipe in recipes}

    def delete_recipes(self, diff_ids: Collection[str]) -> None:
        """Delete the recipes of layers that were deleted."""
        for name in os.listdir(self._root):
            if f"sha256:{name.partition('.')[0]}" in diff_ids:
                (self._root / name).unlink(missing_ok=True)

    async def adopt(self, written: Mapping[str, LayerFiles]) -> None:
        """Move a build's files into place as layers where possible, to skip unpacking."""
        most = min(self._limits.file, self._limits.bytes)
        fitting = [
            diff_id
            for diff_id, files in written.items()
            if files.size <= most and files.members <= self._limits.members
        ]
        async with self._missing(fitting) as missing:
            if missing:
                new = {diff_id: written[diff_id] for diff_id in missing}
                await uninterrupted(asyncio.to_thread(self._publish, new))

    @asynccontextmanager
    async def _missing(self, diff_ids: Collection[str]) -> AsyncIterator[list[str]]:
        """Yield the layers that do not exist. Other callers who need one of them wait."""
        async with AsyncExitStack() as held:
            for diff_id in sorted(diff_ids):  # one order, against deadlocks
                lock = self._locks.setdefault(diff_id, asyncio.Lock())
                await held.enter_async_context(lock)
            yield [diff_id for diff_id in diff_ids if not self.has(diff_id)]

    async def _unpack_all(self, blobs: Mapping[str, Descriptor], on_read: OnLayer) -> None:
        unpacked: dict[str, LayerFiles] = {}

        async def unpack(diff_id: str, blob: Descriptor) -> None:
            target, report = work / self.path(diff_id).name, partial(on_read, blob)
            async with self._slots:
                unpacked[diff_id] = await self._unpack(
                    unpacker, diff_id, blob.digest, target, report
                )
            report(blob.size)

        async with temporary_directory(self._tmp) as work:
            async with self._unpackers, running_unpacker(self._limits) as unpacker:
                await run_concurrently(unpack(*pair) for pair in blobs.items())
            # Otherwise the removal of `work` could empty a layer while it is published.
            await uninterrupted(asyncio.to_thread(self._publish, unpacked))

    async def _unpack(
        self,
        unpacker: Unpacker,
        diff_id: str,
        blob: str,
        target: Path,
        on_read: Callable[[int], None],
    ) -> LayerFiles:
        file, name = self._blobs.path(blob), f"layer {blob[:19]}"
        await uninterrupted(asyncio.to_thread(target.mkdir, mode=0o755))
        head = await asyncio.to_thread(_head, file)
        if zstd.is_zstd(head):  # the child cannot read it
            async with zstd.decompressed(file) as plain:
                found, files = await unpacker.unpack(name, plain, target)
        else:
            with file.open("rb") as content, _reporting_offset(content.fileno(), on_read):
                found, files = await unpacker.unpack(name, content.fileno(), target)
        # Docker gives plugins the digest of their gzip file, which has its own checksum.
        is_plugin = diff_id == blob and head.startswith(_GZIP)
        if diff_id != found and not is_plugin:
            raise InvalidArgument(
                f"layer {blob} has diff id {found}, "
                f"but the image's configuration says {diff_id}"
            )
        return files

    def _publish(self, layers: Mapping[str, LayerFiles]) -> None:
        """Sync the layers and their size files, and only then give them their names."""
        for diff_id, files in layers.items():
            unpacked = Unpacked(size=files.size, members=files.members, diff_id=diff_id)
            Path(f"{files.directory}.json").write_bytes(msgspec.json.encode(unpacked))
        sync_file_system(self._root)
        for diff_id, files in layers.items():
            Path(f"{files.directory}.json").rename(self._size_file(diff_id))
            files.directory.rename(self.path(diff_id))
        sync_directory(self._root)

    def _size_file(self, diff_id: str) -> Path:
        return self._root / f"{diff_id.removeprefix('sha256:')}.json"


@contextmanager
def _reporting_offset(descriptor: int, on_read: Callable[[int], None]) -> Iterator[None]:
    """Report the child process's read progress, using the shared file offset."""
    loop, size = asyncio.get_running_loop(), os.fstat(descriptor).st_size
    timer: asyncio.TimerHandle

    def report() -> None:
        nonlocal timer
        timer = loop.call_later(_PROGRESS_SECONDS, report)
        if (offset := os.lseek(descriptor, 0, os.SEEK_CUR)) < size:
            on_read(offset)

    timer = loop.call_later(_PROGRESS_SECONDS, report)
    try:
        yield
    finally:
        timer.cancel()


def _head(file: Path) -> bytes:
    with file.open("rb") as content:
        return content.read(4)
