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
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path

import msgspec

from agent.disk.tree_removal import remove_tree, temporary_directory
from agent.images import zstd
from agent.images.blobs import BlobStore
from agent.images.written_files import LayerFiles
from shoal.common.aio.child_processes import child_process, isolated_python
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.linux.libc import sync_file_system
from shoal.common.linux.synced_files import sync_directory, write_synced
from shoal.common.random_values import new_hex_id
from shoal.model.errors import Internal, InvalidArgument, ResourceExhausted

_PROGRAM = Path(__file__).with_name("unpack.py")
_GIB = 1 << 30
_GZIP = b"\x1f\x8b"
_PROGRESS_SECONDS = 1.0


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


class _Outcome(msgspec.Struct, frozen=True, kw_only=True):
    ok: Unpacked | None = None
    refused: str = ""
    full: str = ""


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
        self, diff_id: str, blob: str, on_read: Callable[[int], None] = lambda _: None
    ) -> None:
        """Unpack a layer if necessary. Concurrent calls for the same layer share the work.

        `on_read` receives the number of bytes read so far, until the blob is fully read.
        """
        if self.has(diff_id):
            return
        lock = self._locks.setdefault(diff_id, asyncio.Lock())
        # Held while unpacking: other callers need the same layer and wait for it.
        async with lock, self._slots:
            if not self.has(diff_id):
                await self._unpack(diff_id, blob, on_read)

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
        limits, new = self._limits, dict[str, LayerFiles]()
        async with AsyncExitStack() as held:
            for diff_id, files in sorted(written.items()):  # one order, against deadlocks
                await held.enter_async_context(self._locks.setdefault(diff_id, asyncio.Lock()))
                fits = files.size <= min(limits.file, limits.bytes)
                if fits and files.members <= limits.members and not self.has(diff_id):
                    new[diff_id] = files
            if new:
                await uninterrupted(asyncio.to_thread(self._adopt, new))

    def _adopt(self, written: Mapping[str, LayerFiles]) -> None:
        for diff_id, files in written.items():
            unpacked = Unpacked(size=files.size, members=files.members, diff_id=diff_id)
            self._size_file(diff_id).write_bytes(msgspec.json.encode(unpacked))
        sync_file_system(self._root)
        for diff_id, files in written.items():
            files.directory.rename(self.path(diff_id))
        sync_directory(self._root)

    async def _unpack(self, diff_id: str, blob: str, on_read: Callable[[int], None]) -> None:
        async with temporary_directory(self._tmp) as work:
            target = work / "layer"
            target.mkdir(mode=0o755)
            file = self._blobs.path(blob)
            head = await asyncio.to_thread(_head, file)
            if zstd.is_zstd(head):  # the child cannot read it
                async with zstd.decompressed(file) as plain:
                    unpacked = await self._run_unpacker(blob, plain, target)
            else:
                with file.open("rb") as content, _reporting_offset(content.fileno(), on_read):
                    unpacked = await self._run_unpacker(blob, content.fileno(), target)
            # Docker gives plugins the digest of their gzip file, which has its own checksum.
            is_plugin = diff_id == blob and head.startswith(_GZIP)
            if diff_id != unpacked.diff_id and not is_plugin:
                raise InvalidArgument(
                    f"layer {blob} has diff id {unpacked.diff_id}, "
                    f"but the image's configuration says {diff_id}"
                )
            # Otherwise the removal of `work` could empty the layer while it is published.
            await uninterrupted(asyncio.to_thread(self._publish, target, diff_id, unpacked))

    def _publish(self, target: Path, diff_id: str, unpacked: Unpacked) -> None:
        write_synced(self._size_file(diff_id), msgspec.json.encode(unpacked))
        target.rename(self.path(diff_id))
        sync_directory(self._root)

    async def _run_unpacker(self, blob: str, content: int, target: Path) -> Unpacked:
        """Run the child process. It is killed if the caller is cancelled."""
        async with child_process(
            *isolated_python(_PROGRAM),
            *(str(target), msgspec.json.encode(self._limits).decode()),
            stdin=content,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env={"LC_ALL": "C.UTF-8"},
        ) as unpacking:
            stdout, stderr = await unpacking.communicate()
        return _parse_outcome(blob, unpacking.returncode, stdout, stderr)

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


def _parse_outcome(name: str, code: int | None, stdout: bytes, stderr: bytes) -> Unpacked:
    layer = f"layer {name[:19]}"
    if code != 0:
        last_line = stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise Internal(
            f"{layer} could not be unpacked: the unpacker exited with code {code}: {last_line}"
        )
    outcome = msgspec.json.decode(stdout, type=_Outcome)
    if outcome.full:
        raise ResourceExhausted(f"{layer} could not be unpacked: {outcome.full}")
    if outcome.ok is None:
        raise InvalidArgument(f"{layer} is refused: {outcome.refused}")
    return outcome.ok


def _head(file: Path) -> bytes:
    with file.open("rb") as content:
        return content.read(4)
