"""Caches copies of clients' build contexts, so the next build transfers only changes.

`file_lists` decides which files are sent again. One build uses a copy at a time; a concurrent
build gets its own.
"""

import asyncio
import hashlib
from collections.abc import Callable, Collection, Sequence
from contextlib import AsyncExitStack
from datetime import timedelta
from pathlib import Path

import msgspec

from agent.build.builder.cache_mounts import CacheMounts
from agent.build.builder.cache_pruning import LOCAL_SOURCE
from agent.build.builder.source_reader import Origin
from agent.build.buildkit.directory_copy import update_copy
from agent.build.buildkit.file_lists import ListedFile, unverified_paths
from agent.build.buildkit.file_sync import FileTransfer
from agent.runtime.oci.pidfd import boot_id
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.random_values import new_hex_id

_MAX_COPIES = 50
_MAX_AGE = timedelta(days=2)


class _Listing(msgspec.Struct, frozen=True):
    """The file listing of a cached build context.

    Attributes:
        boot: the boot ID. Files are not synced to disk, so they are valid only until a reboot.
        version: identifies the content; see `Origin`.
        unverified: digest of the files that each build receives again.
    """

    boot: str = ""
    version: str = ""
    files: list[ListedFile] = []
    unverified: str = ""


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
        listing = _Listing()
        if self._use_cache:
            listing = await asyncio.to_thread(_read_listing, file)
        unverified = await asyncio.to_thread(unverified_paths, files)
        if not listing.version or listing.files != files or unverified:
            await self._caches.trim(LOCAL_SOURCE, _MAX_COPIES, _MAX_AGE)
            async with self._caches.changing(directory):
                await update_copy(root, listing.files, files, transfer, on_received)
                digest = await uninterrupted(asyncio.to_thread(_digest_of, root, unverified))
                if (listing.files, listing.unverified) != (files, digest):
                    listing = _Listing(boot_id(), new_hex_id(), files, digest)
                    content = msgspec.msgpack.encode(listing)
                    await uninterrupted(asyncio.to_thread(file.write_bytes, content))
        return Origin(root=root, version=listing.version)


def _digest_of(root: Path, paths: Collection[str]) -> str:
    digest = hashlib.sha256()
    for path in sorted(paths):
        with open(f"{root}/{path}", "rb") as content:
            digest.update(hashlib.file_digest(content, "sha256").digest())
    return digest.hexdigest()


def _read_listing(file: Path) -> _Listing:
    try:
        listing = msgspec.msgpack.decode(file.read_bytes(), type=_Listing)
    except (FileNotFoundError, msgspec.MsgspecError):
        return _Listing()
    # Versions before 0.3 write no digest, and their copies may have stale files.
    return listing if listing.boot == boot_id() and listing.unverified else _Listing()
