"""Fan out one writer's items to many readers, each with a bounded queue.

The writer never blocks. A slow reader's queue is dropped and replaced by a `Relist`: it must
list everything again and continue, as after a compacted watch in etcd or Kubernetes. Used by
the manager's store change feed and by the event streams of agent and manager.
"""

import asyncio
from collections import deque
from types import TracebackType
from typing import Self

from msgspec import Struct

from shoal.model.errors import InvalidArgument


class Relist(Struct, frozen=True):
    """Tells a slow reader that it missed `lost` items and must reload the full state."""

    lost: int


class Reader[T]:
    """One reader's queue: an async iterator, and a context manager that unsubscribes.

    A reader that reloads its state on `Relist` misses nothing, but may see an item twice.
    """

    def __init__(self, broadcast: Broadcast[T], limit: int) -> None:
        self._broadcast = broadcast
        self._limit = limit
        self._items: deque[T] = deque()
        self._lost = 0
        self._closed = False
        self._ready = asyncio.Event()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._broadcast.remove(self)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T | Relist:
        while True:
            if self._lost:
                lost, self._lost = self._lost, 0
                return Relist(lost)
            if self._items:
                return self._items.popleft()
            if self._closed:
                raise StopAsyncIteration
            self._ready.clear()
            await self._ready.wait()

    def offer(self, item: T) -> None:
        """Add an item, or drop the queue if it is full. Called by `Broadcast` only."""
        if len(self._items) >= self._limit:
            self._lost += len(self._items)
            self._items.clear()
        self._items.append(item)
        self._ready.set()

    def close(self) -> None:
        """End the iterator once its queue is empty. Called by `Broadcast` only."""
        self._closed = True
        self._ready.set()


class Broadcast[T]:
    """Publishes items to all subscribed readers. Use it from one event loop only."""

    def __init__(self) -> None:
        self._readers: set[Reader[T]] = set()
        self._closed = False

    def publish(self, item: T) -> None:
        """Queue an item for every current reader, without blocking."""
        for reader in self._readers:
            reader.offer(item)

    def subscribe(self, limit: int = 1024) -> Reader[T]:
        """Return a reader of all items from now on; use it in a `with` block."""
        if limit < 1:
            raise InvalidArgument("a reader's queue must hold at least one item")
        reader: Reader[T] = Reader(self, limit)
        if self._closed:
            reader.close()
        else:
            self._readers.add(reader)
        return reader

    def remove(self, reader: Reader[T]) -> None:
        """End a subscription; the reader can still drain its queue."""
        self._readers.discard(reader)
        reader.close()

    def close(self) -> None:
        """End all subscriptions; readers can still drain their queues."""
        self._closed = True
        for reader in tuple(self._readers):
            self.remove(reader)
