"""Shares this host's in-progress pulls with other hosts that need the same image.

Manifests and configs are available as soon as they are fetched. Layers are streamed while they
are still downloading. Readers must verify all digests, because a download is verified only when
it completes.
"""

import asyncio
import os
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import msgspec

from shoal.model.errors import NotFound, Unavailable

BEGIN_SECONDS = 10.0
"""How long other hosts wait for an announced pull to start and fetch its manifests."""
_CHUNK = 1 << 20


class PartialImage(msgspec.Struct, frozen=True, kw_only=True):
    """An image being pulled: its manifests and config, and its layer sizes, by digest."""

    documents: Mapping[str, bytes]
    layers: Mapping[str, int]
    since: float


class GrowingFile:
    """A file that can be read while it is still being downloaded."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.is_over = False
        self._changed = asyncio.Event()

    def has_changed(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    async def chunks(self, offset: int, size: int) -> AsyncIterator[bytes]:
        """Yield the content from `offset` to `size`; Unavailable if the download ends early."""
        file = await self._open()
        try:
            while offset < size:
                changed, was_over = self._changed, self.is_over
                count = min(_CHUNK, size - offset)
                if chunk := await asyncio.to_thread(os.pread, file, count, offset):
                    offset += len(chunk)
                    yield chunk
                elif was_over:
                    raise Unavailable(f"the download of {self.path.name[:12]} has failed")
                else:
                    await changed.wait()
        finally:
            os.close(file)

    async def _open(self) -> int:
        while True:
            changed, was_over = self._changed, self.is_over
            try:
                return os.open(self.path, os.O_RDONLY)
            except FileNotFoundError as error:
                if was_over:
                    raise Unavailable(f"{self.path.name[:12]} was not downloaded") from error
            await changed.wait()


def complete_file(path: Path) -> GrowingFile:
    """Return a `GrowingFile` for a complete file."""
    file = GrowingFile(path)
    file.is_over = True
    return file


class PullsUnderWay:
    """The in-progress pulls, by requested digest."""

    def __init__(self) -> None:
        self._pulls = Counter[str]()
        self._images: dict[str, PartialImage] = {}
        self._files: dict[str, GrowingFile] = {}
        self._changed = asyncio.Event()

    @contextmanager
    def pulling(self, digest: str | None) -> Iterator[None]:
        """Mark an image as being pulled until the block ends."""
        if digest is None:  # other hosts cannot request it
            yield
            return
        self._pulls[digest] += 1
        try:
            yield
        finally:
            self._pulls[digest] -= 1
            if not self._pulls[digest]:
                del self._pulls[digest]
                self._images.pop(digest, None)
                kept = {layer for image in self._images.values() for layer in image.layers}
                self._files = {layer: f for layer, f in self._files.items() if layer in kept}
            self._wake()

    def found(self, digest: str | None, image: PartialImage) -> None:
        """Publish the manifests, config and layer sizes of an image being pulled."""
        if digest is not None and digest in self._pulls:
            self._images[digest] = image
            self._wake()

    @contextmanager
    def downloading(self, digest: str, path: Path) -> Iterator[GrowingFile]:
        """Let other hosts read a layer's file while the block downloads it."""
        file = self._files[digest] = GrowingFile(path)
        self._wake()
        try:
            yield file
        finally:
            file.is_over = True
            file.has_changed()

    def contains(self, images: Iterable[str], digest: str) -> bool:
        """Whether a digest is a manifest, config or layer of any of the given pulls."""
        parts = (self._images.get(image) for image in images)
        return any(
            p is not None and (digest in p.documents or digest in p.layers) for p in parts
        )

    def since(self, layer: str) -> float | None:
        """Return when the first pull with this layer started, or None."""
        times = (image.since for image in self._images.values() if layer in image.layers)
        return min(times, default=None)

    async def wait_for(self, image: str) -> None:
        """Wait until a pull has fetched the image's manifests, or has ended.

        Raises:
            NotFound: this host is not pulling the image, or the wait timed out.
        """
        try:
            async with asyncio.timeout(BEGIN_SECONDS):
                has_begun = False
                while image not in self._images and (image in self._pulls or not has_begun):
                    has_begun = has_begun or image in self._pulls
                    await self._changed.wait()
        except TimeoutError as error:
            raise NotFound(
                f"{image} did not arrive on this host within {BEGIN_SECONDS:.0f} s"
            ) from error

    def document(self, digest: str) -> bytes | None:
        """Return a manifest, an index or a configuration, if it has been read."""
        found = (image.documents.get(digest) for image in self._images.values())
        return next((content for content in found if content is not None), None)

    async def layer(self, digest: str) -> tuple[GrowingFile, int] | None:
        """Return a layer's file and full size, as soon as its download starts.

        None if no in-progress pull includes it.
        """
        while True:
            sizes = (image.layers.get(digest) for image in self._images.values())
            size = next((known for known in sizes if known is not None), None)
            if size is None:
                return None
            if (file := self._files.get(digest)) is not None:
                return file, size
            await self._changed.wait()

    def _wake(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()
