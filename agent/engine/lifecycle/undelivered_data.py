"""Keeps a stopped task's network until the kernel has sent what its program wrote.

A server that shuts down gracefully exits after its last write, when megabytes can still be in
its sockets' buffers. They would be lost when the nodes remove the task from their networks.
"""

import asyncio
import re
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import TextIO

from agent.engine.container import Container
from agent.engine.grace_periods import grace_period
from agent.network.connections.inbound_connections import count_delivering
from shoal.common.clock import monotonic

_NONE = re.compile(r"^TCP6?: inuse 0\b", re.MULTILINE)
_POLL_SECONDS = 0.1
_MOST_SECONDS = 10.0
"""A stalled client must not delay the task's replacement until held requests time out."""


class TcpTables:
    """The TCP tables of a process's network namespace, which lives while they are open."""

    def __init__(self, pid: int) -> None:
        self._stack = ExitStack()
        self._files: list[tuple[TextIO, TextIO]] = []
        net = Path(f"/proc/{pid}/net")
        for version in ("", "6"):
            with suppress(OSError):  # the process has exited, or the kernel has no IPv6
                counts = self._stack.enter_context((net / f"sockstat{version}").open())
                table = self._stack.enter_context((net / f"tcp{version}").open())
                self._files.append((counts, table))

    def read(self) -> list[str]:
        """Return the contents of those that have open or closing sockets. Blocking.

        Even an empty table takes milliseconds, since the kernel walks that of the whole host.
        """
        return [
            _read(table) for counts, table in self._files if not _NONE.search(_read(counts))
        ]

    def close(self) -> None:
        self._stack.close()


def _read(file: TextIO) -> str:
    file.seek(0)
    return file.read()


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
