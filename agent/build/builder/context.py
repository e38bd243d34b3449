"""The build context: received or downloaded, and unpacked in a chrooted process."""

import asyncio
import os
import shutil
import stat
from collections.abc import AsyncIterable, AsyncIterator, Collection, Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol

import msgspec

from agent.build.builder.sources import http_sources
from agent.build.builder.sources.git_context import check_out, parse_repository
from agent.build.builder.sources.source_reader import Origin
from agent.engine.files import chroot, copy_program
from agent.images.decompression import write_decompressed
from agent.images.image import Image
from agent.runtime.oci.rootfs import open_inside
from shoal.common.aio.uninterrupted import open_in_thread
from shoal.model.errors import InvalidArgument
from shoal.model.formats import dockerignore
from shoal.model.formats.utf8 import decode_file

_UNPACKER = Path(copy_program.__file__)
_MAX_SIZE = 64 << 30
_DOCKERFILE = "Dockerfile"
_IGNORED = ".dockerignore"
_MAX_TEXT_SIZE = 4 << 20
_BLOCK = 512
_TAR_MAGIC_AT = 257
_SINGLE_FILE = "context"
_COMPRESSED = (b"\x1f\x8b", b"BZh", b"\xfd7zXZ\x00")


class ContextFiles(Protocol):
    """Provides the files of a build context."""

    async def directory(self, paths: Sequence[str] = ()) -> Origin | None:
        """Return a directory with at least `paths` (default: all); None without a context."""
        ...

    def plan(self, paths: Collection[str] | None) -> None:
        """Announce the absolute paths that the Dockerfile will read; None: possibly all."""
        ...


class ReceivedFiles:
    """A build context whose files were all received before the build started."""

    def __init__(self, root: Path | None) -> None:
        self._root = root

    async def directory(self, paths: Sequence[str] = ()) -> Origin | None:
        return None if self._root is None else Origin(root=self._root)

    def plan(self, paths: Collection[str] | None) -> None:
        """Do nothing: all files are here."""


NamedContext = ContextFiles | Image | str
"""A `--build-context`: files, an image that passed the trust policy, or an image name."""


class Context(msgspec.Struct, frozen=True, kw_only=True):
    """The input of a build.

    Attributes:
        root: directory of the files for ADD and COPY; None if there is only a Dockerfile.
        files: provides the files instead of `root` if they are transferred on demand.
        dockerfile: the text of the Dockerfile.
        name: path of the Dockerfile in the context.
        named: additional contexts by name.
    """

    root: Path | None = None
    files: ContextFiles | None = None
    dockerfile: str
    name: str = _DOCKERFILE
    named: Mapping[str, NamedContext] = {}


async def receive(archive: AsyncIterable[bytes], directory: Path, dockerfile: str) -> Context:
    """Unpack a context, plain or compressed, into a new directory and read its Dockerfile.

    Raises:
        InvalidArgument: the archive is invalid, has paths that escape it, or lacks the
            Dockerfile.
    """
    root = directory / "context"
    await receive_files(archive, root)
    return await asyncio.to_thread(open_context, root, dockerfile or _DOCKERFILE)


async def receive_files(archive: AsyncIterable[bytes], root: Path) -> None:
    """Unpack an archive, plain or compressed, into a new directory."""
    packed = root.with_name(f"{root.name}.tar")
    await write_decompressed(archive, packed, _MAX_SIZE)
    await asyncio.to_thread(_add_end_marker, packed)
    await asyncio.to_thread(root.mkdir, mode=0o700)
    with await open_in_thread(lambda: packed.open("rb")) as source:
        await unpack(source.fileno(), root, "/")
    await asyncio.to_thread(packed.unlink)


async def fetch(url: str, directory: Path, dockerfile: str) -> Context:
    """Download a git repository, archive or Dockerfile; InvalidArgument for anything else."""
    repository = parse_repository(url)
    if repository is not None:
        found = await check_out(repository, directory / "context")
        return await asyncio.to_thread(open_context, found.root, dockerfile or _DOCKERFILE)
    if not http_sources.is_url(url):
        raise InvalidArgument(
            f"remoteURL ({url}) could not be recognized as URL", field="remote"
        )
    async with http_sources.http_get(url) as response:
        body = http_sources.body_chunks(response)
        head = await anext(body, b"")
        if head.startswith(_COMPRESSED) or b"\0" in head:
            return await receive(_prepend(head, body), directory, dockerfile)
        text = head + b"".join([chunk async for chunk in body])
    if len(text) > _MAX_TEXT_SIZE:
        raise InvalidArgument(f"the Dockerfile at {url} is larger than {_MAX_TEXT_SIZE} bytes")
    return Context(dockerfile=decode_file(text, url, errors="replace"))


async def _prepend(head: bytes, rest: AsyncIterable[bytes]) -> AsyncIterator[bytes]:
    yield head
    async for chunk in rest:
        yield chunk


async def fetch_files(url: str, directory: Path) -> Path:
    """Download the files of a context into a new directory, and return where they are.

    A file that is not an archive is saved as `context`.
    """
    if not http_sources.is_url(url):
        raise InvalidArgument(f"{url} is neither a git repository nor an HTTP URL")
    async with http_sources.http_get(url) as response:
        body = http_sources.body_chunks(response)
        head = await anext(body, b"")
        if head.startswith(_COMPRESSED) or _is_tar(head):
            await receive_files(_prepend(head, body), directory)
            return directory
        await asyncio.to_thread(directory.mkdir, mode=0o700)
        file = directory / _SINGLE_FILE
        await http_sources.write_chunks(file, _prepend(head, body))
        modified_at = http_sources.modification_time(response)
    await asyncio.to_thread(os.utime, file, (modified_at, modified_at))
    return directory


def _is_tar(head: bytes) -> bool:
    return head[_TAR_MAGIC_AT:].startswith(b"ustar")


async def unpack(
    archive: int, root: Path, destination: str, owner: tuple[int, int] | None = None
) -> None:
    """Unpack an open archive into a directory below `root`. It cannot write outside `root`.

    If `owner` is None, files keep their owners from the archive.
    """
    order: dict[str, Any] = {
        "do": "unpack",
        "root": str(root),
        "container": "",
        "path": destination,
        "owner": owner,
        "no_overwrite": False,
        "from_root": destination == "/",
        "read_only": False,
        "mounts": [],
    }
    await chroot.run(_UNPACKER, order, stdin=archive)


def _add_end_marker(file: Path) -> None:
    """Append the end marker of a tar file, which some clients leave out."""
    with file.open("ab") as archive:
        archive.write(bytes(-archive.tell() % _BLOCK + 2 * _BLOCK))


def open_context(root: Path, dockerfile: str) -> Context:
    """Read the Dockerfile; remove it and `.dockerignore` if `.dockerignore` lists them."""
    name = dockerfile
    text = read_text(root, name)
    if text is None and name == _DOCKERFILE:
        name = name.lower()
        text = read_text(root, name)
    if text is None:
        raise InvalidArgument(
            f"Cannot locate specified Dockerfile: {dockerfile}", field="dockerfile"
        )
    patterns = (read_text(root, _IGNORED) or "").splitlines()
    for path in (_IGNORED, os.path.normpath(name)):
        if dockerignore.is_ignored(path, patterns):
            _remove(root, path)
    return Context(root=root, dockerfile=text, name=name)


def read_text(root: Path, name: str) -> str | None:
    """Return a file's text, or None if there is no such file."""
    try:
        descriptor = open_inside(root, f"/{name}", os.O_RDONLY | os.O_NONBLOCK)
    except FileNotFoundError, NotADirectoryError:
        return None
    except OSError as error:
        raise InvalidArgument(f"{name} cannot be read: {error.strerror}") from error
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        raise InvalidArgument(f"{name} is not a file")
    with open(descriptor, "rb") as content:
        data = content.read(_MAX_TEXT_SIZE + 1)
    if len(data) > _MAX_TEXT_SIZE:
        raise InvalidArgument(f"{name} is larger than {_MAX_TEXT_SIZE} bytes")
    return decode_file(data, name, errors="replace")


def _remove(root: Path, name: str) -> None:
    """Remove a file or directory. `open_inside` keeps symlinks from escaping."""
    directory, _, base_name = name.rpartition("/")
    parent = open_inside(root, f"/{directory}", os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.unlink(base_name, dir_fd=parent)
    except IsADirectoryError:
        shutil.rmtree(base_name, dir_fd=parent)
    finally:
        os.close(parent)
