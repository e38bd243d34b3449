"""Opens the places of backups, and refuses writes that would go to the wrong one."""

from collections.abc import (
    AsyncGenerator,
    AsyncIterable,
    AsyncIterator,
    Awaitable,
    Callable,
    Sequence,
)
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial

from manager.backup.storage.directory_check import check_directory
from manager.backup.take_over import check_writable
from manager.state.view import View
from shoal.common.backup.storage import Storage, open_storage
from shoal.common.clock import Clock
from shoal.model.api.volume_backups import BackupSource
from shoal.model.cluster_backups import Credentials, Destination
from shoal.model.errors import FailedPrecondition

OpenStorage = Callable[[Destination, Credentials, Clock], AbstractAsyncContextManager[Storage]]
_PROBE = ".shoal/probe"


@asynccontextmanager
async def open_guarded(
    view: View,
    destination: Destination,
    credentials: Credentials,
    clock: Clock,
    *,
    host: str = "",
) -> AsyncIterator[Storage]:
    """Open a place on the manager `host`. The old cluster's is only read until a take-over."""
    async with open_storage(destination, credentials, clock, in_daemon=True) as storage:
        yield _Guarded(
            storage,
            partial(check_writable, view, destination),
            lambda: check_directory(view, host, destination, storage, clock.now()),
        )


async def probe(source: BackupSource, clock: Clock) -> None:
    """Raise unless a place that no schedule has yet can be written and listed."""

    async def content() -> AsyncIterator[bytes]:
        yield b"Shoal has tested this destination.\n"

    destination, credentials = source.destination, source.credentials
    async with open_storage(destination, credentials, clock, in_daemon=True) as storage:
        await storage.write(_PROBE, content())
        try:
            await storage.names(_PROBE)
        finally:
            with suppress(FailedPrecondition):  # backups work under an object lock too
                await storage.delete(_PROBE)


class _Guarded:
    """Implements `Storage`. `check` is called before each change, and raises to refuse it.

    `check_place` is called before each new file, because a share can go during a backup.
    """

    def __init__(
        self,
        storage: Storage,
        check: Callable[[], None],
        check_place: Callable[[], Awaitable[None]],
    ) -> None:
        self._check_place = check_place
        self._storage = storage
        self._check = check

    async def write(self, name: str, content: AsyncIterable[bytes]) -> None:
        self._check()
        await self._check_place()
        await self._storage.write(name, content)

    async def delete(self, name: str) -> None:
        self._check()
        await self._storage.delete(name)

    async def abort_abandoned(self, prefixes: Sequence[str]) -> None:
        self._check()
        await self._storage.abort_abandoned(prefixes)

    def read(
        self, name: str, offset: int = 0, length: int | None = None
    ) -> AsyncGenerator[bytes]:
        return self._storage.read(name, offset, length)

    async def sizes(self, prefix: str) -> dict[str, int]:
        return await self._storage.sizes(prefix)

    async def folders(self, folder: str) -> list[str]:
        return await self._storage.folders(folder)

    async def names(self, prefix: str) -> list[str]:
        return await self._storage.names(prefix)
