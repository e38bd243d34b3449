"""The Engine API's unix sockets, which stay open while the agent or the host process restarts.

Users mount `docker.sock` into containers (reverse proxies, dashboards). If each agent created a
new socket file, those containers would keep a dead one. So the host process keeps every
listening socket open and the next agent takes it over; requests wait in the meantime.
"""

import asyncio
import os
import socket
from collections.abc import Mapping
from pathlib import Path
from typing import Protocol

import structlog

from shoal.common.engine_http.server import bind_unix
from shoal.common.host.kept_sockets import LISTENING, kept_name
from shoal.model.errors import ClusterError

_log = structlog.get_logger(__name__)


class DescriptorKeeper(Protocol):
    """The part of `SupervisorClient` that keeps file descriptors open over restarts."""

    async def keep_descriptor(
        self, name: str, descriptor: int, *, over_restarts: bool = False
    ) -> None: ...

    async def drop_descriptor(self, name: str) -> None: ...


class ListeningSockets:
    """Opens listening sockets, or takes them over from an earlier agent.

    Args:
        keeper: the host process; None if the agent runs alone, then its sockets close with it.
        kept_descriptors: the descriptors that the host process kept, by name; only listening
            sockets are used.

    Attributes:
        are_open: set once all sockets of the API listen.
    """

    def __init__(
        self, keeper: DescriptorKeeper | None, kept_descriptors: Mapping[str, int]
    ) -> None:
        self.are_open = asyncio.Event()
        self._keeper = keeper
        self._kept = {
            name: socket.socket(fileno=descriptor)
            for name, descriptor in kept_descriptors.items()
            if name.startswith(LISTENING)
        }

    async def open(self, path: Path, group: int) -> socket.socket:
        """Return a listening socket at this path, reusing a kept one if still valid."""
        existing = self._kept.pop(kept_name(path), None)
        if existing is not None:
            os.chown(path, -1, group)
            return existing
        bound = bind_unix(path, group=group)
        bound.listen()  # before that poll() reports a hang-up, and systemd drops the descriptor
        if self._keeper is not None:
            try:
                await self._keeper.keep_descriptor(
                    kept_name(path), bound.fileno(), over_restarts=True
                )
            except ClusterError as error:
                _log.warning(
                    "socket will not survive a restart of the agent",
                    path=str(path),
                    reason=str(error),
                )
        return bound

    async def close_unused(self) -> None:
        """Close the kept sockets whose files are gone: no client can reach them."""
        for name, unused in self._kept.items():
            unused.close()
            if self._keeper is not None:
                await self._keeper.drop_descriptor(name)
        self._kept.clear()
