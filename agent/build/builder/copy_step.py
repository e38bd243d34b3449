"""ADD and COPY: finds the sources in the context, at a URL or in an image, and copies them.

Contexts and images are not trusted: paths in them are resolved as if their top directory were
the root directory.
"""

import asyncio
import bz2
import hashlib
import lzma
import os
import tarfile
import zlib
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import override

import msgspec

from agent.build.builder import context, mounted_image
from agent.build.builder.context import ContextFiles
from agent.build.builder.copy_plan import Copy, CopyItem
from agent.build.builder.mounted_image import MountedImage
from agent.build.builder.sources import files as sources
from agent.build.builder.sources import http_sources
from agent.build.builder.sources.files import Source
from agent.build.builder.sources.known_files import LayerDigests
from agent.build.builder.sources.source_reader import Find, Origin, SourceReader
from agent.images.image import Image
from agent.images.store import ImageStore
from agent.runtime.oci import rootfs
from shoal.model.dockerfile.config_instructions import resolve_path
from shoal.model.dockerfile.instructions import Instruction
from shoal.model.errors import ClusterError, InvalidArgument, NotFound

_ROOT = (0, 0)
_HEAD_SIZE = 1 << 20  # enough for a bzip2 block, which cannot be partly decompressed
_BLOCK = 512
_MAX_MEMORY = 1 << 28
_NOT_IN_CONTEXT = "file not found in build context or excluded by .dockerignore: "


class LocatedSource(msgspec.Struct, frozen=True, kw_only=True):
    """An ADD or COPY source and its root directory; `is_archive`: ADD must unpack it."""

    root: Path
    source: Source
    is_archive: bool = False


class CopySources:
    """The sources of one instruction; `str()` formats them for the image history."""

    def __init__(self, located_sources: Sequence[LocatedSource], *, keeps_owners: bool) -> None:
        self._located_sources = located_sources
        self._keeps_owners = keeps_owners

    @override
    def __str__(self) -> str:
        return sources.combined_digest([located.source for located in self._located_sources])

    async def prepare(self, image: MountedImage, target: str, owner: str) -> Copy:
        """Unpack the archives to a path in an image, and return what is left to copy there.

        `owner` is the value of `--chown`. If it is empty, files belong to root; with `--from`
        they keep their owners.
        """
        owner_ids = None if self._keeps_owners else _ROOT
        if owner:
            owner_ids = await _resolve_owner(image, owner)
        for each in self._located_sources:
            if each.is_archive:
                await unpack(each, image, target, None)
        items = [
            CopyItem(root=located.root, source=located.source, destination=target)
            for located in self._located_sources
            if not located.is_archive
        ]
        return Copy(items=items, owner=owner_ids)


async def _resolve_owner(image: MountedImage, owner: str) -> tuple[int, int]:
    """Resolve a `--chown` value to a uid and gid in an image."""
    owner_and_group = owner if ":" in owner else f"{owner}:{owner}"
    user = await asyncio.to_thread(rootfs.resolve_user, image.root, owner_and_group)
    return user.uid, user.gid


async def unpack(
    located: LocatedSource, image: MountedImage, target: str, owner: tuple[int, int] | None
) -> None:
    """Unpack an archive. If `owner` is None, files keep the archive's owners."""
    await asyncio.to_thread(rootfs.create_workdir, image.root, target)
    archive = rootfs.open_inside(located.root, f"/{located.source.path}", os.O_RDONLY)
    try:
        await context.unpack(archive, image.root, target, owner)
    finally:
        os.close(archive)


class BuildFiles:
    """Gives a build access to the files of its context, of URLs and of images.

    Args:
        directory: for downloads and mounts.
        context_files: the files of the build context.
        images: the store whose images can be mounted.
        resolve_from: returns the image of a `--from`, or None for a stage without files.
    """

    def __init__(
        self,
        directory: Path,
        context_files: ContextFiles,
        images: ImageStore,
        resolve_from: Callable[[str], Awaitable[Image | None]],
        reader: SourceReader,
    ) -> None:
        self.reader = reader
        self._directory = directory
        self._context = context_files
        self._images = images
        self._resolve_from = resolve_from
        self._count = 0

    @asynccontextmanager
    async def mount_image(self, image: Image | None) -> AsyncIterator[MountedImage]:
        """Mount an image's files. Writes become a new layer."""
        layers = await self._images.layers(image.id) if image is not None else ()
        async with mounted_image.mount_layers(self.new_directory(), layers) as mounted:
            yield mounted

    @asynccontextmanager
    async def source_root(
        self, origin: str | None, paths: Sequence[str] = ()
    ) -> AsyncIterator[Origin | None]:
        """Yield the root of a `--from`, or of the build context if `origin` is None.

        `paths` lists the context paths that will be read; empty means any.

        Raises:
            ClusterError: there is no such stage or image.
        """
        if origin is None:
            yield await self._context.directory(paths)
            return
        async with self.mount_origin(origin) as mounted:
            yield mounted

    @asynccontextmanager
    async def mount_origin(self, origin: str) -> AsyncIterator[Origin]:
        """Mount the stage or image named by `--from`. Writes are discarded."""
        try:
            image = await self._resolve_from(origin)
        except ClusterError as error:
            raise type(error)(f"invalid from flag value {origin}: {error}") from error
        digest = hashlib.sha256(" ".join(image.layers if image else ()).encode()).hexdigest()
        layers = await self._images.layers(image.id) if image is not None else ()
        async with mounted_image.mount_layers(self.new_directory(), layers) as mounted:
            known = partial(LayerDigests, layers)
            yield Origin(root=mounted.root, version=f"image:{digest}", load_known=known)

    @asynccontextmanager
    async def mount_context(self, path: str) -> AsyncIterator[Origin]:
        """Mount the build context, or at least its `path`. Writes are discarded."""
        found = await self._context.directory((path,))
        if found is None:
            raise InvalidArgument("there is no build context to mount")
        async with mounted_image.mount_layers(self.new_directory(), [found.root]) as mounted:
            yield Origin(root=mounted.root, load_known=found.load_known)

    @asynccontextmanager
    async def find_sources(self, instruction: Instruction) -> AsyncIterator[CopySources]:
        """Find the sources of an ADD or COPY; raise InvalidArgument if one is missing."""
        origin, target = instruction.flags.get("from"), instruction.words[-1]
        paths = [word for word in instruction.words[:-1] if not http_sources.is_url(word)]
        async with AsyncExitStack() as stack:
            root = await stack.enter_async_context(self.source_root(origin, paths))
            located_sources: list[LocatedSource] = []
            for wanted in instruction.words[:-1]:
                located_sources += await self._locate(instruction, wanted, root)
            if not located_sources:
                raise InvalidArgument(
                    f"{instruction.name} failed: no source files were specified"
                )
            if len(located_sources) > 1 and not target.endswith("/"):
                raise InvalidArgument(
                    f"When using {instruction.name} with more than one source file, the"
                    " destination must be a directory and end with a /"
                )
            yield CopySources(located_sources, keeps_owners=origin is not None)

    async def _locate(
        self, instruction: Instruction, wanted: str, origin: Origin | None
    ) -> list[LocatedSource]:
        """Find the files that one source of an ADD or COPY matches."""
        if http_sources.is_url(wanted):
            if instruction.name == "COPY":
                raise InvalidArgument("COPY failed: source can't be a URL for COPY")
            return [await self.download(wanted, instruction.words[-1])]
        if origin is None:
            raise InvalidArgument(f"{instruction.name} failed: missing build context")
        root = origin.root
        matches = await self.read_sources(
            instruction, origin, lambda root, known: sources.find_sources(root, wanted, known)
        )
        can_unpack = instruction.name == "ADD"
        return [
            LocatedSource(
                root=root,
                source=source,
                is_archive=can_unpack and await asyncio.to_thread(is_archive, root, source),
            )
            for source in matches
        ]

    async def read_sources(
        self, instruction: Instruction, origin: Origin, find: Find
    ) -> list[Source]:
        """Call `SourceReader.find`, adding the instruction's name to errors."""
        try:
            return await self.reader.find(origin, find)
        except NotFound as error:
            where = "" if "from" in instruction.flags else _NOT_IN_CONTEXT
            raise InvalidArgument(f"{instruction.name} failed: {where}{error}") from error
        except InvalidArgument as error:
            raise InvalidArgument(f"{instruction.name} failed: {error}") from error

    async def download(self, url: str, target: str, authorization: str = "") -> LocatedSource:
        """Download an ADD source. For a directory `target`, it needs a file name."""
        directory = self.new_directory()
        name = await http_sources.download(url, directory, authorization)
        if not name and target.endswith("/"):
            raise InvalidArgument(f"ADD failed: cannot determine filename for source {url}")
        source = await asyncio.to_thread(sources.find_path, directory, name or "unnamed")
        return LocatedSource(root=directory, source=source)

    def new_directory(self) -> Path:
        """Return a new path for temporary files. The caller creates the directory."""
        self._count += 1
        return self._directory / str(self._count)


def is_archive(root: Path, source: Source) -> bool:
    """Whether the file begins like a tar archive, plain or compressed."""
    if source.kind != "file":
        return False
    with open(rootfs.open_inside(root, f"/{source.path}", 0), "rb") as content:
        head = content.read(_HEAD_SIZE)
        size = os.fstat(content.fileno()).st_size
    is_plain = False
    try:
        if head.startswith(b"\x1f\x8b"):
            head = zlib.decompressobj(wbits=31).decompress(head, _BLOCK)
        elif head.startswith(b"BZh"):
            head = bz2.BZ2Decompressor().decompress(head, _BLOCK)
        elif head.startswith(b"\xfd7zXZ\x00"):
            head = lzma.LZMADecompressor(memlimit=_MAX_MEMORY).decompress(head, _BLOCK)
        else:
            is_plain = True
        tarfile.TarInfo.frombuf(head[:_BLOCK], "utf-8", "surrogateescape")
    except tarfile.TarError, zlib.error, lzma.LZMAError, OSError, EOFError, ValueError:
        return False
    if is_plain and size % _BLOCK:
        raise InvalidArgument(f"ADD failed: {source.path} is an archive that was cut off")
    return True


def destination(directory: str, wanted: str) -> str:
    """Return the absolute destination. It keeps a `/` at the end, which means a directory."""
    full = resolve_path(directory, wanted)
    is_directory = wanted.endswith(("/", "/.")) or wanted == "."
    return full if full == "/" or not is_directory else f"{full}/"
