"""Tracks the running builds, from the request to the result."""

import asyncio
from collections import deque
from collections.abc import Iterator
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path
from typing import Any

from agent.build.buildkit.client_session import ClientSession
from agent.build.buildkit.progress import BuildProgress, ProgressStream
from shoal.common.aio.waiting import wait_for_condition
from shoal.common.clock import Clock
from shoal.model.errors import NotFound

_START_SECONDS = 10.0
_KEPT_ENDED = 8
"""Finished builds are kept for clients that request their progress slightly too late."""


class RunningBuild:
    """A running build, identified by the client's build ID.

    Attributes:
        request: the client's `SolveRequest`.
        session: the client's session, if it differs from the one in the request.
        updates: the progress stream for the client.
        progress: reports steps to `updates`.
        returned: the image IDs, one per platform, that the client's frontend chose as the
            result, or its error.
        image_owners: the owner names that protect the build's images until it ends.
        fetched: remote files that the client may read, by ID.
        directories: removes the fetched files at the end.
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
    """All running builds of BuildKit clients."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._builds: dict[str, RunningBuild] = {}
        self._ended: deque[RunningBuild] = deque(maxlen=_KEPT_ENDED)
        self._started = asyncio.Event()

    @contextmanager
    def add(self, request: Any) -> Iterator[RunningBuild]:
        """Register a build for the duration of the block."""
        build = self._builds[request.Ref] = RunningBuild(request, self._clock)
        self._started.set()
        try:
            yield build
        finally:
            build.updates.end()
            self._ended.append(self._builds.pop(request.Ref))

    async def find(self, build_id: str) -> RunningBuild:
        """Return a build, waiting briefly: clients may request progress before starting it.

        Raises:
            NotFound: it did not start in time.
        """
        for build in self._ended:
            if build.request.Ref == build_id:
                return build
        if not await wait_for_condition(
            self._started, lambda: build_id in self._builds, _START_SECONDS
        ):
            raise NotFound(f"no such build: {build_id}")
        return self._builds[build_id]
