"""A client's connection between two requests."""

import asyncio
from typing import override

from shoal.common.clock import monotonic
from shoal.common.engine_http.client import Streams

IDLE_SECONDS = 15.0  # the connection may lead through a NAT, which forgets it


class IdleConnection(asyncio.Protocol):
    """Watches a connection between requests; closes it if the server sends data or closes."""

    def __init__(self, streams: Streams, seconds: float = IDLE_SECONDS) -> None:
        self._streams = streams
        self._transport = streams[1].transport
        self._protocol = self._transport.get_protocol()
        self._expires = monotonic() + seconds
        self._transport.set_protocol(self)

    def resume(self) -> Streams | None:
        """Return the connection for the next request; None if it is stale."""
        if self._transport.is_closing() or monotonic() >= self._expires:
            self.close()
            return None
        self._transport.set_protocol(self._protocol)
        return self._streams

    def close(self) -> None:
        if not self._transport.is_closing():
            self._transport.close()

    @override
    def data_received(self, data: bytes) -> None:
        self.close()
