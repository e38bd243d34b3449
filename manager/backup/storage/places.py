"""Opens the places of backups. Until a take-over, the old cluster's is only read."""

from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial

from manager.backup.take_over import check_writable
from manager.state.view import View
from shoal.common.backup.storage import Storage, open_storage
from shoal.common.clock import Clock
from shoal.model.cluster_backups import Credentials, Destination

OpenStorage = Callable[[Destination, Credentials, Clock], AbstractAsyncContextManager[Storage]]


@asynccontextmanager
async def open_guarded(
    view: View, destination: Destination, credentials: Credentials, clock: Clock
) -> AsyncIterator[Storage]:
    async with open_storage(destination, credentials, clock, in_daemon=True) as storage:
        yield _Guarded(storage, partial(check_writable, view, destination))


class _Guarded:
    """Implements `Storage`. `check` is called before each change, and raises to refuse it."""

    def __init__(self, storage: Storage, check: Callable[[], None]) -> None:
        self._storage = storage
        self._check = check

    async def write(self, name: str, content: AsyncIterable[bytes]) -> None:
        self._check()
        await self._storage.write(name, content)

    async def delete(self, name: str) -> None:
        self._check()
        await self._storage.delete(name)

    def read(
        self, name: str, offset: int = 0, length: int | None = None
    ) -> AsyncGenerator[bytes, None]:
        return self._storage.read(name, offset, length)

    async def sizes(self, prefix: str) -> dict[str, int]:
        return await self._storage.sizes(prefix)

    async def folders(self, folder: str) -> list[str]:
        return await self._storage.folders(folder)

    async def names(self, prefix: str) -> list[str]:
        return await self._storage.names(prefix)
