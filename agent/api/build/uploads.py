"""Pairs a build with the second request in which its client uploads the context.

Docker CLI 20.10 and older does this for `docker build - < context.tar`. The two requests may
arrive in either order.
"""

import asyncio
from collections.abc import AsyncIterable, AsyncIterator
from contextlib import asynccontextmanager
from weakref import WeakValueDictionary

from shoal.common.aio.waiting import wait_for_event
from shoal.model.errors import Conflict, NotFound

_PAIRING_SECONDS = 10.0


class _Upload:
    def __init__(self) -> None:
        self.archive: asyncio.Queue[AsyncIterable[bytes]] = asyncio.Queue()
        self.is_offered = False
        self.started = asyncio.Event()
        self.ended = asyncio.Event()


class ContextUploads:
    """Pending context uploads, by build id."""

    def __init__(self) -> None:
        self._uploads = WeakValueDictionary[str, _Upload]()

    async def offer(self, build_id: str, archive: AsyncIterable[bytes]) -> None:
        """Hand an archive to a build, and wait for the build to finish.

        Raises:
            NotFound: the build does not start in time.
            Conflict: the build already has an archive.
        """
        upload = self._uploads.setdefault(build_id, _Upload())
        if upload.is_offered:
            raise Conflict(f"the context of the build {build_id} is already being uploaded")
        upload.is_offered = True
        upload.archive.put_nowait(archive)
        if not await wait_for_event(upload.started, _PAIRING_SECONDS):
            raise NotFound(f"no build with the id {build_id} waits for a context")
        await upload.ended.wait()

    @asynccontextmanager
    async def take(self, build_id: str) -> AsyncIterator[AsyncIterable[bytes]]:
        """Yield a build's archive; raise NotFound if the client does not upload it."""
        upload = self._uploads.setdefault(build_id, _Upload())
        upload.started.set()
        try:
            try:
                async with asyncio.timeout(_PAIRING_SECONDS):
                    archive = await upload.archive.get()
            except TimeoutError as error:
                raise NotFound(f"no context was uploaded for the build {build_id}") from error
            yield archive
        finally:
            upload.ended.set()
