"""Finds a build's Dockerfile and contexts: on the client, at URLs, or as images."""

import asyncio
import posixpath
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from agent.build.builder import context
from agent.build.builder.context import Context, NamedContext
from agent.build.builder.sources import http_sources
from agent.build.builder.sources.git_context import parse_repository
from agent.build.builder.sources.source_reader import Origin
from agent.build.buildkit.client_files import (
    ClientDirectory,
    LocalSource,
    receive_ignored,
    receive_texts,
)
from agent.build.buildkit.client_session import ClientSession
from agent.build.buildkit.connections import Sessions
from agent.build.buildkit.definitions import IMAGE, RemoteSource
from agent.build.buildkit.image_contexts import OCI_LAYOUT, ImageContexts
from agent.build.buildkit.kept_contexts import KeptContexts
from agent.build.buildkit.options import Options
from agent.build.buildkit.progress import BuildProgress
from agent.build.buildkit.remote_sources import NO_POLICIES, POLICY_SUFFIX, UPLOAD, fetch_source
from shoal.common.aio.concurrent import first_error
from shoal.common.masked_text import mask_passwords
from shoal.model.errors import ClusterError, InvalidArgument, Unimplemented
from shoal.model.formats.dockerignore import clean_patterns
from shoal.model.formats.numbers import parse_bool

_DOCKERFILE, _IGNORED = "Dockerfile", ".dockerignore"
_LOCAL = "local:"
_KEEP_GIT_DIRECTORY = "BUILDKIT_CONTEXT_KEEP_GIT_DIR"  # a build argument


class BuildInput:
    """Loads one build's Dockerfile and contexts; `work` is its temporary directory."""

    def __init__(
        self,
        options: Options,
        sessions: Sessions,
        session: ClientSession,
        kept: KeptContexts,
        work: Path,
        progress: BuildProgress,
    ) -> None:
        self._options = options
        self._sessions = sessions
        self._session = session
        self._kept = kept
        self._work = work
        self._progress = progress
        self._named_files: dict[str, NamedContext] = {}

    async def main_context(self) -> Context:
        """Return the main context: the Dockerfile now, other files on demand.

        Raises:
            InvalidArgument: there is no such Dockerfile, or the context cannot be read.
        """
        if self._options.context_url:
            return await self._remote_context(self._options.context_url)
        source = await self._source("context", self._session.shared_key)
        with first_error():
            async with asyncio.TaskGroup() as group:
                early = group.create_task(self._read_ignored_early(source), name=_IGNORED)
                text, own_ignored = await self._read_dockerfile()
        ignored = early.result() if own_ignored is None else own_ignored
        files = ClientDirectory(
            source,
            self._kept,
            self._work / "context",
            self._progress,
            title="[internal] load build context",
            exclude=None if ignored is None else clean_patterns(ignored.splitlines()),
        )
        name = posixpath.normpath(self._options.dockerfile)
        return Context(files=files, dockerfile=text, name=name)

    async def check_policy(self) -> None:
        """Reject a source policy file, which is unsupported; only warn if there is none.

        buildx announces a policy even when the user has none (its built-in one, or for a remote
        context), so the announcement alone cannot be refused.
        """
        if not self._options.dockerfile_directory:
            return
        name, root = f"{self._options.dockerfile}{POLICY_SUFFIX}", self._work / "policy"
        await receive_texts(
            await self._source(self._options.dockerfile_directory), (name,), root
        )
        if await asyncio.to_thread(context.read_text, root, name) is not None:
            raise Unimplemented(NO_POLICIES)
        await self._progress.warn(NO_POLICIES)

    async def named_contexts(
        self, images: ImageContexts, platform: str
    ) -> dict[str, NamedContext]:
        """Return a platform's named contexts; raise Unimplemented for an unsupported kind."""
        found: dict[str, NamedContext] = {}
        for name, value in self._options.contexts_for(platform).items():
            if value.startswith(IMAGE):
                found[name] = images.by_name(value.removeprefix(IMAGE))
            elif value.startswith(OCI_LAYOUT):
                with self._progress.internal_step(f"[context {name}] load OCI layout"):
                    found[name] = await images.from_layout(self._session, value, platform)
            else:
                if name not in self._named_files:
                    self._named_files[name] = await self._files(name, value)
                found[name] = self._named_files[name]
        return found

    async def _files(self, name: str, value: str) -> NamedContext:
        target = self._work / f"named{len(self._named_files)}"
        if value.startswith(_LOCAL):
            key = self._options.shared_keys.get(name, "")
            source = await self._source(value.removeprefix(_LOCAL), key)
            title = f"[context {name}] load from client"
            return ClientDirectory(source, self._kept, target, self._progress, title=title)
        if http_sources.is_url(value) or parse_repository(value) is not None:
            title = f"[context {name}] {mask_passwords(value)}"
            fetch = partial(fetch_source, RemoteSource(value), target, self._session)
            return _RemoteFiles(title, fetch, self._progress)
        raise Unimplemented(
            f"the build context {name} cannot be {value}: use a directory, an image, an OCI"
            " layout or a URL"
        )

    async def _source(self, name: str, shared_key: str = "") -> LocalSource:
        other = self._options.directory_sessions.get(name)
        session = await self._sessions.find(other) if other else self._session
        return LocalSource(session, name, shared_key)

    async def _remote_context(self, url: str) -> Context:
        name = self._options.dockerfile
        text = (
            (await self._read_dockerfile())[0] if self._options.dockerfile_directory else None
        )
        keeps_git = parse_bool(self._options.request.build_args.get(_KEEP_GIT_DIRECTORY) or "")
        title = f"[internal] load remote build context {mask_passwords(url)}"
        with self._progress.internal_step(title):
            if text is None and not url.startswith(UPLOAD) and parse_repository(url) is None:
                return await context.fetch(url, self._work, name)  # it may be a Dockerfile
            root = await fetch_source(
                RemoteSource(url),
                self._work / "context",
                self._session,
                keeps_git=bool(keeps_git),
            )
            if text is None:
                return await asyncio.to_thread(context.open_context, root, name)
        return Context(root=root, dockerfile=text, name=name)

    async def _read_ignored_early(self, source: LocalSource) -> str | None:
        """Read the context's `.dockerignore` beside the Dockerfile, to save round trips.

        After None it is read when a step needs the context, and any error is reported then.
        """
        if source.session.has_batches:
            with suppress(ClusterError):
                return await receive_ignored(source, self._work / "ignored")
        return None

    async def _read_dockerfile(self) -> tuple[str, str | None]:
        """Return the Dockerfile's text, and that of its own `.dockerignore`, if any."""
        name, root = self._options.dockerfile, self._work / "dockerfile"
        own_ignored = f"{name}{_IGNORED}"
        directory, base_name = posixpath.split(name)
        lower_case = posixpath.join(directory, base_name.lower())
        read = partial(context.read_text, root)
        with self._progress.internal_step(f"[internal] load build definition from {name}"):
            source = await self._source(self._options.dockerfile_directory)
            await receive_texts(source, (name, own_ignored, lower_case), root)
            text = await asyncio.to_thread(read, name)
            if text is None and base_name == _DOCKERFILE:
                text = await asyncio.to_thread(read, lower_case)
            if text is None:
                raise InvalidArgument(f"failed to read dockerfile: open {name}: no such file")
            return text, await asyncio.to_thread(read, own_ignored)


class _RemoteFiles:
    """A named context at a URL; implements `agent.build.builder.context.ContextFiles`."""

    def __init__(
        self, title: str, fetch: Callable[[], Awaitable[Path]], progress: BuildProgress
    ) -> None:
        self._title = title
        self._fetch = fetch
        self._progress = progress
        self._fetching = asyncio.Lock()
        self._root: Path | None = None

    async def directory(self, paths: Sequence[str] = ()) -> Origin:
        async with self._fetching:
            if self._root is None:
                with self._progress.for_stage().internal_step(self._title):
                    self._root = await self._fetch()
        return Origin(root=self._root)

    def plan(self, paths: Collection[str] | None) -> None:
        """Do nothing: a remote context is always downloaded in full."""
