"""The builds that clients run at this moment, from the request to the result."""

import asyncio
from collections import deque
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path
from typing import Any

from agent.build.buildkit.client_session import ClientSession
from agent.build.buildkit.progress import BuildProgress, ProgressStream
from shoal.common.clock import Clock
from shoal.model.errors import NotFound

_START_SECONDS = 10.0
_KEPT_ENDED = 8
"""Builds that have ended stay for clients that ask for their progress a moment too late."""


class RunningBuild:
    """A build with the id that its client gave it.

    Attributes:
        request: the client's `SolveRequest`.
        session: the client's, if it is not the one that the request names.
        updates: what the client is told about the progress.
        progress: reports steps there.
        returned: the ids of the images, one for each platform, that the client's side of the
            build has chosen as the result, or why that failed.
        image_owners: under these names, the build keeps its images until its end.
        fetched: remote files that the client may read, by the ids that it knows them by.
        directories: removes those at the end.
    """

    def __init__(
        self, request: Any, clock: Clock, session: ClientSession | None = None
    ) -> None:
        self.request = request
        self.session = session
        self.updates = ProgressStream(request.Ref, clock)
        self.progress = BuildProgress(self.updates)
        self.returned: asyncio.Future[list[str]] = asyncio.get_running_loop().create_future()
        self.image_owners: list[str] = []
        self.has_ended = False
        self.fetched: dict[str, Path] = {}
        self.directories = AsyncExitStack()


class RunningBuilds:
    """All builds of BuildKit's clients at this moment."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._builds: dict[str, RunningBuild] = {}
        self._ended: deque[RunningBuild] = deque(maxlen=_KEPT_ENDED)
        self._started = asyncio.Event()

    @contextmanager
    def add(self, request: Any) -> Iterator[RunningBuild]:
        """Make a build known until the block ends."""
        build = self._builds[request.Ref] = RunningBuild(request, self._clock)
        self._started.set()
        try:
            yield build
        finally:
            build.updates.end()
            self._ended.append(self._builds.pop(request.Ref))

    async def find(self, build_id: str) -> RunningBuild:
        """Return a build. Clients may ask for its progress before they start it.

        Raises:
            NotFound: it is not started.
        """
        for build in self._ended:
            if build.request.Ref == build_id:
                return build
        try:
            async with asyncio.timeout(_START_SECONDS):
                while build_id not in self._builds:
                    self._started.clear()
                    await self._started.wait()
        except TimeoutError as error:
            raise NotFound(f"no such build: {build_id}") from error
        return self._builds[build_id]
