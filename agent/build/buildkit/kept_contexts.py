"""Caches copies of clients' build contexts, so the next build transfers only changes.

`file_lists` decides which files are sent again. One build uses a copy at a time; a concurrent
build gets its own.

A layer gets copies of these files, not hard links: containers would see the link count, and
`--chown` would change the context.
"""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from datetime import timedelta
from pathlib import Path

import msgspec

from agent.build.builder.cache.mounts import CacheMounts
from agent.build.builder.cache.pruning import LOCAL_SOURCE
from agent.build.builder.sources.source_reader import Origin
from agent.build.buildkit.directory_copy import origin_of, update_copy
from agent.build.buildkit.file_lists import unverified_paths
from agent.build.buildkit.file_sync import FileTransfer
from agent.disk.tree_removal import remove_path
from agent.images.on_disk.layer_comparison import measure
from agent.images.on_disk.steps import run_steps
from agent.runtime.oci.pidfd import boot_id
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.linux.checked_reads import DamagedFile, read_checked
from shoal.model.dockerfile.build_protocol import ListedFile

_MAX_COPIES = 50
_MAX_AGE = timedelta(days=2)


class _Listing(msgspec.Struct, frozen=True, array_like=True):
    """The file listing of a cached build context.

    COMPAT(stored 0.3): Versions up to 0.3 stored a map without digests under the same name.
    Such a copy is replaced.

    Attributes:
        boot: the boot ID. Files are not synced to disk, so they are valid only until a reboot.
    """

    boot: str
    files: list[ListedFile]


class KeptContexts:
    """The cached build contexts that one build uses, held until `stack` closes.

    Args:
        repositories: the repositories of the build's tags, added to the cache key: buildx
            identifies a directory only by its base name, which many projects share.
        use_cache: if false, all files are transferred again.
    """

    def __init__(
        self,
        caches: CacheMounts,
        stack: AsyncExitStack,
        repositories: Sequence[str] = (),
        *,
        use_cache: bool = True,
    ) -> None:
        self._caches = caches
        self._stack = stack
        self._repositories = repositories
        self._use_cache = use_cache

    async def receive(
        self,
        name: str,
        key: Sequence[str],
        transfer: FileTransfer,
        on_received: Callable[[int], None],
    ) -> Origin:
        """Sync the cached copy of the client directory identified by `name` and `key`."""
        full_key = msgspec.json.encode((name, key, self._repositories)).decode()
        directory = await self._stack.enter_async_context(
            self._caches.use(full_key, f"local source for {name}", "private", kind=LOCAL_SOURCE)
        )
        root, file = directory / "tree", directory / "listing"
        files = await transfer.read_list()
        before = await asyncio.to_thread(_read_listing, file) if self._use_cache else []
        if self._caches.is_first_use(directory) and before and await _has_changed(root, file):
            before = []
        unverified = await asyncio.to_thread(unverified_paths, files)
        if not before or before != files or unverified:
            await self._caches.trim(LOCAL_SOURCE, _MAX_COPIES, _MAX_AGE)
            async with self._caches.changing(directory):
                await update_copy(root, before, files, transfer, on_received)
                await uninterrupted(asyncio.to_thread(_write_listing, file, files))
        return origin_of(root)


async def _has_changed(root: Path, listing: Path) -> bool:
    """Whether something has damaged a copy after its listing was written."""
    _, count, changed_at = await run_steps(measure(root))
    return not count or changed_at > (await asyncio.to_thread(listing.stat)).st_mtime_ns


def _read_listing(file: Path) -> list[ListedFile]:
    try:
        listing = read_checked(file, msgspec.msgpack.Decoder(_Listing).decode)
    except FileNotFoundError, DamagedFile:
        return []
    return listing.files if listing.boot == boot_id() else []


def _write_listing(file: Path, files: list[ListedFile]) -> None:
    remove_path(file)  # it may be damaged
    file.write_bytes(msgspec.msgpack.encode(_Listing(boot_id(), files)))
