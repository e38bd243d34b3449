"""Downloads layers from a registry, and resumes them after a broken connection.

Each layer is tried five times, and resumed if the registry supports range requests. Partial
downloads of a failed pull are kept for a day, for the next pull. A layer needed by two pulls is
downloaded once.
"""

import asyncio
import hashlib
import os
import weakref
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from datetime import timedelta
from pathlib import Path

import aiohttp

from agent.images.image import Progress
from agent.images.manifest import Descriptor
from agent.images.progress import wait_for_retry
from agent.images.pull.shared_pulls import GrowingFile, PullsUnderWay
from agent.images.registry.content_encoding import decoded
from agent.images.registry.errors import RegistryError
from agent.images.registry.repository import Repository
from shoal.common.aio.uninterrupted import open_in_thread, uninterrupted
from shoal.common.clock import Clock, monotonic
from shoal.common.engine_http.error_responses import disk_full_error
from shoal.common.linux.process_memory import bulk_transfer
from shoal.model.errors import InvalidArgument, Unavailable

ATTEMPTS = 5
RETENTION = timedelta(days=1)
_WRITE_SIZE = 1 << 20
_PROGRESS_SECONDS = 0.1
_PARTIAL_CONTENT, _RANGE_NOT_SATISFIABLE = 206, 416

OnProgress = Callable[[Progress], None]
FindBlob = Callable[[str], Path | None]
"""Returns the path of a blob in the image store, or None."""


class Downloads:
    """The directory of unfinished downloads, with one file per layer.

    Args:
        retry_seconds: the delay after the first attempt; it grows by this much each time.
    """

    def __init__(
        self, directory: Path, find_blob: FindBlob, clock: Clock, retry_seconds: float
    ) -> None:
        self._directory = directory
        self._find_blob = find_blob
        self.clock = clock
        self._retry_seconds = retry_seconds
        self.under_way = PullsUnderWay()
        self._shared_downloads = weakref.WeakValueDictionary[str, _SharedDownload]()

    async def fetch(
        self,
        repository: Repository,
        layer: Descriptor,
        target: Path,
        on_progress: OnProgress,
    ) -> None:
        """Download a layer, verify its digest and link it to `target`.

        Raises:
            RegistryError, Unavailable: it cannot be downloaded.
            InvalidArgument: the content does not match the digest.
        """
        file = self._file(layer.digest)
        shared = self._shared_downloads.setdefault(layer.digest, _SharedDownload())
        # Held for the whole download: another pull of this layer waits for it.
        async with shared.reporting_to(on_progress), shared.lock, AsyncExitStack() as stack:
            growing = stack.enter_context(self.under_way.downloading(layer.digest, file))
            download = _Download(repository, layer, file, shared.report, growing)
            for attempt in range(1, ATTEMPTS + 1):
                try:
                    if (blob := self._find_blob(layer.digest)) is None:
                        await download.attempt()
                    await uninterrupted(asyncio.to_thread(os.link, blob or file, target))
                except FileNotFoundError:  # pruned in the meantime
                    continue
                except Unavailable as error:
                    if attempt == ATTEMPTS:
                        reason = f"{error} (layer {layer.short}, {ATTEMPTS} attempts)"
                        raise Unavailable(reason) from error
                    await wait_for_retry(
                        attempt * self._retry_seconds, layer.short, shared.report
                    )
                else:
                    return
        raise Unavailable(f"layer {layer.short} was repeatedly removed during the pull")

    def remove(self, digests: Iterable[str]) -> None:
        """Remove downloads that are now in the store, unless another pull uses them."""
        for digest in digests:
            if not self._is_busy(digest):
                self._file(digest).unlink(missing_ok=True)

    def remove_older(self, age: timedelta = RETENTION) -> None:
        """Remove downloads left by failed pulls. Blocking."""
        self._directory.mkdir(mode=0o700, exist_ok=True)
        oldest = (self.clock.now() - age).timestamp()
        for entry in os.scandir(self._directory):
            is_old = entry.stat().st_mtime <= oldest
            if is_old and not self._is_busy(f"sha256:{entry.name}"):
                Path(entry).unlink(missing_ok=True)

    def _is_busy(self, digest: str) -> bool:
        shared = self._shared_downloads.get(digest)
        return shared is not None and shared.lock.locked()

    def _file(self, digest: str) -> Path:
        return self._directory / digest.removeprefix("sha256:")


class _SharedDownload:
    """A download that one or more pulls wait for. All of them get its progress."""

    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self._listeners: list[OnProgress] = []

    @asynccontextmanager
    async def reporting_to(self, on_progress: OnProgress) -> AsyncIterator[None]:
        """Also report progress to this pull for the duration of the block."""
        self._listeners.append(on_progress)
        try:
            yield
        finally:
            self._listeners.remove(on_progress)

    def report(self, step: Progress) -> None:
        for listener in self._listeners:
            listener(step)


class _Download:
    """The download of one layer into a file."""

    def __init__(
        self,
        repository: Repository,
        layer: Descriptor,
        file: Path,
        on_progress: OnProgress,
        growing: GrowingFile,
    ) -> None:
        self._repository = repository
        self._layer = layer
        self._file = file
        self._on_progress = on_progress
        self._growing = growing
        self._reported_at = monotonic()

    async def attempt(self) -> None:
        """Download the rest of the file; raise Unavailable if another attempt may succeed."""
        offset = await asyncio.to_thread(self._present_size)
        try:
            with bulk_transfer():
                digest = await self._download(offset)
        except RegistryError as error:
            if error.status == _RANGE_NOT_SATISFIABLE:
                self._file.unlink(missing_ok=True)
            elif not error.is_temporary:
                raise
            raise Unavailable(error.text) from error
        except OSError as error:
            full = disk_full_error(error)
            if full is None:
                raise
            self._file.unlink(missing_ok=True)
            raise full from error
        if digest != self._layer.digest:
            self._file.unlink(missing_ok=True)
            sentence = f"filesystem layer verification failed for digest {self._layer.digest}"
            has_others = self._repository.drop_peers()  # a peer may have sent the bad data
            raise Unavailable(sentence) if offset or has_others else InvalidArgument(sentence)

    def _present_size(self) -> int:
        size = self._file.stat().st_size if self._file.exists() else 0
        if size <= self._layer.size:
            return size
        self._file.unlink()
        return 0

    async def _download(self, offset: int) -> str:
        """Append the rest of the layer, and return the digest of the whole file."""
        if offset == self._layer.size:
            return (await open_in_thread(lambda: _HashingFile(self._file, offset))).close()
        blob = self._repository.blob(self._layer, offset, self._layer.urls or ())
        async with blob as response:
            if response.status != _PARTIAL_CONTENT or not _starts_at(response, offset):
                offset = 0
            file = await open_in_thread(lambda: _HashingFile(self._file, offset))
            chunks: list[bytes] = []
            try:
                size = 0
                async for chunk in decoded(response):
                    chunks.append(chunk)
                    size += len(chunk)
                    if size >= _WRITE_SIZE:  # switching to a thread costs more than the write
                        full, chunks, size = chunks, [], 0
                        await uninterrupted(asyncio.to_thread(file.write, full))
                        self._report(file.size)
            finally:  # also after a broken connection: the next attempt continues from here
                try:
                    await uninterrupted(asyncio.to_thread(file.write, chunks))
                finally:
                    digest = file.close()
            self._report(file.size)
        return digest

    def _report(self, size: int) -> None:
        self._growing.has_changed()
        total, now = self._layer.size, monotonic()
        if size > total:
            raise InvalidArgument(
                f"filesystem layer verification failed for digest {self._layer.digest}: it"
                f" is longer than the {total} bytes declared in its manifest"
            )
        if now - self._reported_at >= _PROGRESS_SECONDS:
            self._reported_at = now
            self._on_progress(
                Progress(
                    status="Downloading", layer=self._layer.short, current=size, total=total
                )
            )


class _HashingFile:
    """An append-only file that computes the digest of its whole content. Blocking."""

    def __init__(self, file: Path, offset: int) -> None:
        self._hash = hashlib.sha256()
        self._file = file.open("r+b" if offset else "wb")
        while offset > self._file.tell():
            self._hash.update(self._file.read(min(_WRITE_SIZE, offset - self._file.tell())))
        self.size = offset

    def write(self, chunks: list[bytes]) -> None:
        for chunk in chunks:
            self._hash.update(chunk)
            self._file.write(chunk)
            self.size += len(chunk)

    def close(self) -> str:
        self._file.close()
        return f"sha256:{self._hash.hexdigest()}"


def _starts_at(response: aiohttp.ClientResponse, offset: int) -> bool:
    content_range = response.headers.get("Content-Range", f"bytes {offset}-")
    return content_range.startswith(f"bytes {offset}-")
