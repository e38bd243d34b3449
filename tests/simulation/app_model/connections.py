"""HTTP connections in memory, for an event loop that has no sockets."""

import asyncio
from collections.abc import Awaitable, Callable

from aiohttp import web

from manager.agents.node_queries import AskAgent
from shoal.common.engine_http.client import Streams
from shoal.model.ids import NodeID


class _End(asyncio.Transport):
    """One end of a connection without a buffer limit."""

    def __init__(self, own: asyncio.Protocol) -> None:
        super().__init__()
        self.protocol, self.other, self.is_closed = own, self, False
        self._soon = asyncio.get_running_loop().call_soon

    def write(self, data: bytes) -> None:
        if not self.is_closed:
            self._soon(self.other.protocol.data_received, bytes(data))

    def close(self) -> None:
        for end in () if self.is_closed else (self, self.other):
            end.is_closed = True
            self._soon(end.protocol.connection_lost, None)

    abort = close

    def is_closing(self) -> bool:
        return self.is_closed

    def get_protocol(self) -> asyncio.Protocol:
        return self.protocol

    def set_protocol(self, protocol: asyncio.Protocol) -> None:
        self.protocol = protocol

    def pause_reading(self) -> None:
        """Do nothing, because nothing is buffered."""

    resume_reading = pause_reading


def connect(accept: Callable[[], asyncio.Protocol]) -> Streams:
    """Return the client's end of a new connection to a server's protocol factory."""
    reader = asyncio.StreamReader()
    client, server = _End(asyncio.StreamReaderProtocol(reader)), _End(accept())
    client.other, server.other = server, client
    for end in (client, server):
        end.protocol.connection_made(end)
    loop = asyncio.get_running_loop()
    return reader, asyncio.StreamWriter(client, client.protocol, reader, loop)


def serving_agent(answer: AskAgent) -> Callable[[NodeID], Awaitable[Streams]]:
    """Return a function that connects to agents whose responses are those of `answer`."""

    async def connect_to(node: NodeID) -> Streams:
        async def serve(request: web.BaseRequest) -> web.Response:
            status, body = await answer(node, request.raw_path, request.headers)
            return web.Response(status=status, body=body)

        return connect(web.Server(serve, access_log=None))

    return connect_to
