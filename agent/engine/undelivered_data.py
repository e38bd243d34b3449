"""Keeps a stopped task's network until the kernel has sent what its program wrote.

A server that shuts down gracefully exits after its last write, when megabytes can still be in
its sockets' buffers. They would be lost when the nodes remove the task from their networks.
"""

import asyncio
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TextIO

from agent.engine.container import Container
from agent.engine.grace_periods import grace_period
from agent.network.inbound_connections import count_delivering
from shoal.common.clock import monotonic

_POLL_SECONDS = 0.1
_MOST_SECONDS = 10.0
"""A stalled client must not delay the task's replacement until held requests time out."""


class TcpTables:
    """The TCP tables of a process's network namespace, which lives while they are open."""

    def __init__(self, pid: int) -> None:
        self._stack = ExitStack()
        self._files: list[TextIO] = []
        for kind in ("tcp", "tcp6"):
            with suppress(OSError):  # the process has exited, or the kernel has no IPv6
                path = Path(f"/proc/{pid}/net/{kind}")
                self._files.append(self._stack.enter_context(path.open()))

    def read(self) -> list[str]:
        """Return their current contents. Blocking."""
        for file in self._files:
            file.seek(0)
        return [file.read() for file in self._files]

    def close(self) -> None:
        self._stack.close()


@contextmanager
def delivering_after_exit(container: Container) -> Iterator[None]:
    """If the container exits in the block, delay its clean-up, within its grace period."""
    if not container.state.running or container.record.endpoint is None:
        yield
        return
    tables = TcpTables(container.state.pid)
    grace_ends = monotonic() + grace_period(container)

    async def deliver() -> None:
        deadline = min(grace_ends, monotonic() + _MOST_SECONDS)
        try:
            while monotonic() < deadline:
                if not count_delivering(await asyncio.to_thread(tables.read)):
                    return
                await asyncio.sleep(_POLL_SECONDS)
        finally:
            tables.close()

    container.before_clean_up.append(deliver)
    try:
        yield
    finally:
        if deliver in container.before_clean_up:
            container.before_clean_up.remove(deliver)
            tables.close()
