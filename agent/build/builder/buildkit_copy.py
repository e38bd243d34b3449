"""ADD and COPY for BuildKit's clients: more kinds of sources and more options.

`copy_step` has the rules of Docker's classic builder, and the shared code.
"""

import asyncio
import hashlib
import os
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import override

from msgspec.structs import replace

from agent.build.builder.build_client import BuildClient
from agent.build.builder.copy_plan import Copy, CopyItem
from agent.build.builder.copy_step import BuildFiles, LocatedSource, is_archive, unpack
from agent.build.builder.mounted_image import MountedImage
from agent.build.builder.sources import files as sources
from agent.build.builder.sources import http_sources, selected_sources
from agent.build.builder.sources.files import Source
from agent.build.builder.sources.git_context import GitRepository, check_out, parse_source
from agent.build.builder.sources.source_credentials import http_authorization
from agent.build.builder.sources.source_reader import Origin
from agent.images.image import Image
from agent.runtime.oci import rootfs
from shoal.common.masked_text import mask_passwords
from shoal.model.dockerfile.context_paths import source_paths
from shoal.model.dockerfile.file_modes import FileMode, parse_file_mode
from shoal.model.dockerfile.heredocs import Heredoc
from shoal.model.dockerfile.instructions import Instruction
from shoal.model.errors import InvalidArgument
from shoal.model.formats.dockerignore import IgnorePatterns

_TRUE, _FALSE = "true", "false"
_MAX_EXCLUDES = 100
_RECORDED_FLAGS = ("chown", "chmod", "parents", "link")


class FoundSources:
    """The sources of one instruction. `str()` gives their form in the image history."""

    def __init__(self, instruction: Instruction, located: Sequence[LocatedSource]) -> None:
        self._flags = instruction.flags
        self._located = located
        mode = self._flags.get("chmod")
        self._mode = parse_file_mode(mode) if mode is not None else FileMode()

    @override
    def __str__(self) -> str:
        flags = [f"--{n}={self._flags[n]} " for n in _RECORDED_FLAGS if self._flags.get(n)]
        digest = sources.combined_digest([located.source for located in self._located])
        return f"{''.join(flags)}{digest}"

    @property
    def warnings(self) -> list[str]:
        if "chmod" in self._flags and any(located.is_archive for located in self._located):
            return ["--chmod does not change the modes of files that ADD unpacks"]
        return []

    async def prepare(
        self, image: MountedImage, target: str, owner: tuple[int, int] | None
    ) -> Copy:
        """Unpack the archives to a path in an image, and return what is left to copy there.

        `owner` is the resolved `--chown`.
        """
        await asyncio.to_thread(self._check_target, image.root, target)
        for each in self._located:
            if each.is_archive:
                await unpack(each, image, target, owner)
        items = [
            CopyItem(root=located.root, source=located.source, destination=target)
            for located in self._located
            if not located.is_archive
        ]
        if owner is None and "from" not in self._flags:
            owner = (0, 0)
        if not items and target.endswith("/"):
            await image.make_directory(target, owner)
        return Copy(items=items, owner=owner, mode=self._mode, is_buildkit=True)

    def _check_target(self, root: Path, target: str) -> None:
        """Refuse to copy several files to a single file path."""
        files = [located for located in self._located if located.source.kind == "file"]
        if len(files) < 2 or target.endswith("/"):
            return
        try:
            os.close(rootfs.open_inside(root, target, os.O_PATH | os.O_DIRECTORY))
        except OSError as error:
            raise InvalidArgument(
                f"{len(files)} files cannot be copied to {target}: to make it a directory, end"
                " it with a /"
            ) from error


async def find_owner(
    files: BuildFiles, image: Image | None, name: str
) -> tuple[int, int] | None:
    """Resolve `--chown` or USER to a uid and gid in an image; None if empty.

    A user name alone implies that user's primary group; a number implies the same gid.
    """
    if not name:
        return None
    async with files.mount_image(image) as mounted:
        wanted = f"{name}:{name}" if name.isdecimal() else name
        user = await asyncio.to_thread(rootfs.resolve_user, mounted.root, wanted)
    return user.uid, user.gid


@asynccontextmanager
async def find_sources(
    files: BuildFiles, instruction: Instruction, client: BuildClient
) -> AsyncIterator[FoundSources]:
    """Find ADD or COPY sources; InvalidArgument for a missing source or a bad option."""
    origin = instruction.flags.get("from")
    if origin is not None and "$" in origin:
        raise InvalidArgument(
            f"--from={origin}: variables are not expanded here. Begin a stage with FROM"
            f" {origin} AS NAME, and copy from NAME"
        )
    finder = _Finder(files, instruction, client)
    async with AsyncExitStack() as stack:
        root, paths = None, tuple(source_paths(instruction))
        if paths:
            root = await stack.enter_async_context(files.source_root(origin, paths))
        located: list[LocatedSource] = []
        for wanted in instruction.words[:-1]:
            located += await finder.find(wanted, root)
        located += [await finder.write(document) for document in instruction.documents]
        yield FoundSources(instruction, located)


class _Finder:
    """Finds the sources of one instruction, one after another."""

    def __init__(
        self, files: BuildFiles, instruction: Instruction, client: BuildClient
    ) -> None:
        self._client = client
        self._files = files
        self._instruction = instruction
        self._flags = instruction.flags
        if len(instruction.excludes) > _MAX_EXCLUDES:
            raise InvalidArgument(f"{instruction.name} can have {_MAX_EXCLUDES} --exclude")
        self._excludes = IgnorePatterns(instruction.excludes)
        self._checksum = self._flags.get("checksum", "")

    async def find(self, wanted: str, origin: Origin | None) -> list[LocatedSource]:
        """Resolve one source argument (context path, URL or git repository) to its files."""
        name = self._instruction.name
        repository = parse_source(wanted)
        is_remote = repository is not None or http_sources.is_url(wanted)
        if is_remote and name == "COPY":
            raise InvalidArgument(f"COPY takes no URL: use ADD for {wanted}")
        if self._checksum and not (is_remote and len(self._instruction.words) == 2):
            raise InvalidArgument(
                "--checksum needs a single source at a URL or in a git repository, not"
                f" {wanted}"
            )
        if repository is not None:
            return [await self._check_out(repository)]
        if is_remote:
            return [await self._download(wanted)]
        if origin is None:
            raise InvalidArgument(f"{name} failed: missing build context")
        find = selected_sources.find_sources
        if self._flags.get("parents") == _TRUE:
            find = selected_sources.find_with_parents
        matches = await self._files.read_sources(
            self._instruction,
            origin,
            lambda root, known: find(root, wanted, self._excludes, known),
        )
        unpacks = name == "ADD" and self._flags.get("unpack") != _FALSE
        return [await self._located(origin.root, source, unpacks=unpacks) for source in matches]

    async def write(self, document: Heredoc) -> LocatedSource:
        """Write a here-document into a file."""
        directory = self._files.new_directory()

        def write() -> Source:
            directory.mkdir(mode=0o700, parents=True)
            file = directory / document.name
            file.write_bytes(document.content.encode("utf-8", "surrogateescape"))
            file.chmod(0o644)
            return sources.find_path(directory, document.name)

        return LocatedSource(root=directory, source=await asyncio.to_thread(write))

    async def _located(self, root: Path, source: Source, *, unpacks: bool) -> LocatedSource:
        is_unpacked = unpacks and await asyncio.to_thread(is_archive, root, source)
        return LocatedSource(root=root, source=source, is_archive=is_unpacked)

    async def _download(self, url: str) -> LocatedSource:
        found = await self._files.download(
            url, self._instruction.words[-1], await http_authorization(self._client, url)
        )
        if self._checksum:
            algorithm, _, expected = self._checksum.partition(":")
            if algorithm != "sha256" or not expected:
                raise InvalidArgument(f"--checksum={self._checksum}: it must be sha256:DIGEST")
            file = found.root / found.source.path
            digest = await self._files.reader.read(_sha256, file)
            if digest != expected.lower():
                raise InvalidArgument(
                    f"{mask_passwords(url)} has the checksum sha256:{digest}, not"
                    f" {self._checksum}"
                )
        return await self._located(
            found.root, found.source, unpacks=self._flags.get("unpack") == _TRUE
        )

    async def _check_out(self, repository: GitRepository) -> LocatedSource:
        keeps_git = self._flags.get("keep-git-dir") == _TRUE or repository.keeps_git_directory
        found = await check_out(
            replace(
                repository,
                keeps_git_directory=keeps_git,
                commit=self._checksum or repository.commit,
            ),
            self._files.new_directory(),
            self._client,
        )
        source = await self._files.reader.read(
            selected_sources.find_sources, found.root, "", self._excludes
        )
        if keeps_git:  # the content of `.git` is not reproducible
            what = f"{found.commit}:{repository.directory}:{self._instruction.excludes}"
            what += f":{repository.has_submodules}"
            digest = hashlib.sha256(what.encode()).hexdigest()
            source = [replace(checked_out, digest=digest) for checked_out in source]
        return LocatedSource(root=found.root, source=source[0])


def _sha256(file: Path) -> str:
    with file.open("rb") as content:
        return hashlib.file_digest(content, "sha256").hexdigest()
