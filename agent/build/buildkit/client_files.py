"""Files from BuildKit clients, transferred when a step needs them."""

import asyncio
from collections.abc import Collection, Sequence
from pathlib import Path

import msgspec

from agent.build.builder import context
from agent.build.builder.sources.source_reader import Origin
from agent.build.buildkit.client_session import ClientSession
from agent.build.buildkit.directory_copy import origin_of, update_copy
from agent.build.buildkit.kept_contexts import KeptContexts
from agent.build.buildkit.progress import BuildProgress
from shoal.model.dockerfile.context_paths import absolute
from shoal.model.errors import InvalidArgument
from shoal.model.formats.dockerignore import clean_patterns

_IGNORED = ".dockerignore"
_MAX_TEXT_SIZE = 4 << 20


class LocalSource(msgspec.Struct, frozen=True):
    """One of the client's directories.

    Attributes:
        name: the client's name for it.
        shared_key: identifies it across builds; if empty, no copy is cached.
    """

    session: ClientSession
    name: str
    shared_key: str = ""


class ClientDirectory:
    """The files of a `LocalSource`; implements `agent.build.builder.context.ContextFiles`.

    Args:
        target: a new directory for files that are not cached.
        title: the transfer's name in the progress output.
        exclude: patterns of files to skip; None: use its `.dockerignore`.
    """

    def __init__(
        self,
        source: LocalSource,
        kept: KeptContexts,
        target: Path,
        progress: BuildProgress,
        *,
        title: str,
        exclude: Sequence[str] | None = None,
    ) -> None:
        self._source = source
        self._kept = kept
        self._target = target
        self._progress = progress
        self._title = title
        self._planned: Collection[str] | None = None
        self._exclude = exclude
        self._receiving = asyncio.Lock()
        self._received: dict[str, Origin] = {}

    def plan(self, paths: Collection[str] | None) -> None:
        self._planned = paths

    async def directory(self, paths: Sequence[str] = ()) -> Origin:
        """Return a directory with at least these paths; without any, with all files.

        A second transfer is only needed for paths that were not planned, as for the ONBUILD
        instructions of a base image.
        """
        wanted = {absolute(path) for path in paths}
        is_planned = bool(wanted) and self._planned is not None and wanted <= set(self._planned)
        part = "planned" if is_planned else "all"
        async with self._receiving:
            if part not in self._received:
                only = [path[1:] for path in sorted(self._planned or ())] if is_planned else []
                self._received[part] = await self._receive(self._target / part, only)
        return self._received[part]

    async def _receive(self, target: Path, only: Sequence[str]) -> Origin:
        source, progress = self._source, self._progress.for_stage()
        if self._exclude is None:
            text = await receive_ignored(source, self._target / "ignored")
            self._exclude = clean_patterns(text.splitlines())
        sending = source.session.directory(source.name, only=only, exclude=self._exclude)
        with progress.internal_step(self._title), progress.transfer(source.name) as count:
            async with sending as transfer:
                if source.shared_key:
                    key = (source.shared_key, *only)
                    return await self._kept.receive(source.name, key, transfer, count)
                await update_copy(target, (), await transfer.read_list(), transfer, count)
                return origin_of(target)


async def receive_ignored(source: LocalSource, root: Path) -> str:
    """Return the text of a directory's `.dockerignore`, which is empty if it has none."""
    await receive_texts(source, (_IGNORED,), root)
    return await asyncio.to_thread(context.read_text, root, _IGNORED) or ""


async def receive_texts(source: LocalSource, names: Sequence[str], root: Path) -> None:
    """Copy the named small files to a new directory, skipping any the client lacks."""
    async with source.session.directory(source.name, only=names) as transfer:
        files = await transfer.read_list()
        if sum(file.size for file in files) > len(names) * _MAX_TEXT_SIZE:
            raise InvalidArgument(
                f"{' and '.join(names)} are larger than {_MAX_TEXT_SIZE} bytes"
            )
        await update_copy(root, (), files, transfer)
