"""TCP connections that the product opens itself: the probes of URLs, and of tasks' ports."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from http import HTTPStatus

from shoal.model.ids import NodeID
from tests.simulation.hosts import Host
from tests.simulation.releases.programs import Programs
from tests.simulation.releases.seen import Miss, Reply
from tests.simulation.releases.visitors import Visitors

_BODIES = {Miss.NO_ROUTE: b"404 page not found\n", Miss.NO_SERVER: b"no available server\n"}
"""The bodies of Traefik's own responses."""


class _Connection(asyncio.Transport):
    """The client's end of a connection, which takes one request in one write."""

    def __init__(self, client: asyncio.Protocol, on_request: Callable[[bytes], object]) -> None:
        super().__init__({"ssl_object": self})
        self._client, self._on_request = client, on_request
        self._is_closed = False

    def getpeercert(self, _is_binary: bool) -> bytes:
        return b""

    def write(self, data: bytes) -> None:
        self._on_request(data)

    def is_closing(self) -> bool:
        return self._is_closed

    def close(self) -> None:
        if not self._is_closed:
            self._is_closed = True
            asyncio.get_running_loop().call_soon(self._client.connection_lost, None)

    abort = close

    async def respond(self, response: Awaitable[Reply]) -> None:
        reply = await response
        body, phrase = _BODIES.get(reply.miss, b"-"), HTTPStatus(reply.status).phrase
        head = f"HTTP/1.1 {reply.status} {phrase}\r\nContent-Length: {len(body)}\r\n\r\n"
        if not self._is_closed:
            self._client.data_received(head.encode() + body)


class Ports:
    """The ports of hosts and containers. Like visitors, probes ignore partitions."""

    def __init__(
        self,
        hosts: Mapping[NodeID, Host],
        programs: Programs,
        visitors: Visitors,
        group: asyncio.TaskGroup,
    ) -> None:
        self._hosts = hosts
        self._programs = programs
        self._visitors = visitors
        self._group = group

    async def connect(
        self, client: asyncio.Protocol, address: str, port: int
    ) -> asyncio.Transport:
        """Connect to a node by its name, or to a container by its IP address."""
        node = NodeID(address)
        if node in self._hosts and not self._hosts[node].powered:
            await asyncio.Event().wait()
        if not self._accepts(address, port):
            raise ConnectionRefusedError(111, "Connection refused")

        def on_request(request: bytes) -> None:
            domain = request.partition(b"\r\nHost: ")[2].partition(b"\r\n")[0].decode()
            self._group.create_task(connection.respond(self._visitors.get(node, domain)))

        connection = _Connection(client, on_request)
        client.connection_made(connection)
        return connection

    def _accepts(self, address: str, port: int) -> bool:
        if address not in self._hosts:
            return self._programs.accepts(address, port)
        if port in (80, 443):
            return self._visitors.traefiks[NodeID(address)].runs
        return bool(self._visitors.through_mesh(NodeID(address), port).path)
