"""DNS server for all containers of a host: two sockets in each namespace, one event loop.

Known names are answered from memory. Other queries are forwarded, with a per-container and a
total limit. The agent opens the sockets. The supervisor keeps copies of them, on which its
interim server answers while the agent restarts. Of two servers, only one reads each query.
"""

import asyncio
import random
import socket
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

import msgspec
import structlog

from shoal.common.dns.upstream import OpenSocket, open_here, query_servers
from shoal.model.dns import messages
from shoal.model.dns.answers import Zone, answer

_log = structlog.get_logger(__name__)
_MAX_BATCH = 32
"""Maximum queries handled for one container before the others get a turn."""
_MAX_FORWARDED = 100
_MAX_FORWARDED_ALL = 1000
_MAX_CONNECTIONS = 16
_IDLE_SECONDS = 10.0


class Upstream(msgspec.Struct, frozen=True):
    """The upstream name servers, read for each query, and how to connect to them."""

    servers: Callable[[], Sequence[str]]
    open_socket: OpenSocket


class DnsForwarding(msgspec.Struct, frozen=True, kw_only=True):
    """The upstream name servers for names outside a container's networks.

    Attributes:
        servers: queried from inside the container, instead of the host's name servers.
        external: False if all networks are internal: the host's name servers are then not used.
    """

    servers: tuple[str, ...] = ()
    external: bool = True


def upstream_for(
    forwarding: DnsForwarding,
    host_servers: Callable[[], Sequence[str]],
    open_inside: OpenSocket,
) -> Upstream | None:
    """Return a container's upstream; `open_inside` opens a socket in its namespace."""
    if forwarding.servers:
        return Upstream(lambda: forwarding.servers, open_inside)
    return Upstream(host_servers, open_here) if forwarding.external else None


class Sockets(msgspec.Struct, frozen=True):
    """The two non-blocking sockets that get a container's queries for 127.0.0.11:53."""

    datagrams: socket.socket
    listener: socket.socket

    def close(self) -> None:
        self.datagrams.close()
        self.listener.close()


class _Client:
    """The DNS state of one container."""

    def __init__(self, sockets: Sockets) -> None:
        self.sockets = sockets
        self.upstream: Upstream | None = None
        self.zones: Sequence[Zone] = ()
        self.forwarded = 0
        self.connections = 0
        self.warned = False


class DnsServer:
    """Serves the DNS queries of all containers while `run` is running."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._clients: dict[str, _Client] = {}
        self._forwarded = 0
        self._group: asyncio.TaskGroup | None = None
        self._unfinished: set[asyncio.Task[None]] = set()
        self._is_finishing = False

    async def run(self) -> None:
        """Answer queries until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                self._group = group
                for client in self._clients.values():
                    self._listen(client)
                await asyncio.Event().wait()
        finally:
            self._group = None
            for client in self._clients.values():
                _stop_listening(client)

    async def finish(self, seconds: float) -> None:
        """Leave new queries to the next server, and answer those that were read.

        Call it before `run` is cancelled. A lost query costs its client a timeout.
        """
        self._is_finishing = True
        for client in self._clients.values():
            _stop_listening(client)
        if self._unfinished:
            await asyncio.wait(self._unfinished, timeout=seconds)

    def serve(
        self,
        container: str,
        sockets: Sockets,
        zones: Sequence[Zone],
        upstream: Upstream | None,
    ) -> None:
        """Start or update a container's DNS; with no upstream, unknown names get SERVFAIL."""
        client = self._clients.get(container)
        if client is None:
            client = self._clients[container] = _Client(sockets)
            if self._group is not None:
                self._listen(client)
        client.zones, client.upstream = zones, upstream

    def remove(self, container: str) -> None:
        """Stop answering a container's queries and close its sockets."""
        if (client := self._clients.pop(container, None)) is not None:
            _stop_listening(client)
            client.sockets.close()

    def _start(self, group: asyncio.TaskGroup, work: Coroutine[Any, Any, None]) -> None:
        task = group.create_task(work)
        self._unfinished.add(task)
        task.add_done_callback(self._unfinished.discard)

    def _listen(self, client: _Client) -> None:
        if self._is_finishing:
            return
        loop = asyncio.get_running_loop()
        loop.add_reader(client.sockets.datagrams, self._read, client)
        loop.add_reader(client.sockets.listener, self._accept, client)

    def _read(self, client: _Client) -> None:
        datagrams = client.sockets.datagrams
        for _ in range(_MAX_BATCH):
            try:
                message, sender = datagrams.recvfrom(messages.MAX_UDP)
            except OSError:  # no query left, or an earlier answer could not be delivered
                return
            reply = self._answer(client, message, sender)
            if reply is not None:
                _send(datagrams, reply, sender)

    def _answer(self, client: _Client, message: bytes, sender: tuple[str, int]) -> bytes | None:
        """Return the response; None if the query is forwarded or ignored."""
        try:
            query = messages.parse(message)
        except messages.Malformed:
            return messages.malformed(message)
        reply = answer(query, message[:2], client.zones, self._rng.shuffle, query.max_size)
        if reply is not None:
            return reply
        if client.upstream is None or self._group is None or not self._may_forward(client):
            return messages.failure(query, message[:2], messages.SERVER_FAILURE)
        self._start(self._group, self._forward_datagram(client, message, query, sender))
        return None

    def _may_forward(self, client: _Client) -> bool:
        fits = client.forwarded < _MAX_FORWARDED and self._forwarded < _MAX_FORWARDED_ALL
        if not fits and not client.warned:
            _log.warning(
                "DNS queries refused: too many are being forwarded", at_once=client.forwarded
            )
        client.warned = not fits
        return fits

    async def _forward_datagram(
        self, client: _Client, message: bytes, query: messages.Query, sender: tuple[str, int]
    ) -> None:
        reply = await self._forward(client, message, query, by_tcp=False)
        if len(reply) > query.max_size:
            reply = messages.truncated(reply, query)
        if client.sockets.datagrams.fileno() >= 0:
            _send(client.sockets.datagrams, reply, sender)

    async def _forward(
        self, client: _Client, message: bytes, query: messages.Query, *, by_tcp: bool
    ) -> bytes:
        failure = messages.failure(query, message[:2], messages.SERVER_FAILURE)
        upstream = client.upstream
        if upstream is None:
            return failure
        client.forwarded += 1
        self._forwarded += 1
        try:
            servers = upstream.servers()
            reply = await query_servers(
                servers, message, query, upstream.open_socket, self._rng, by_tcp=by_tcp
            )
        finally:
            client.forwarded -= 1
            self._forwarded -= 1
        return failure if reply is None else reply

    def _accept(self, client: _Client) -> None:
        try:
            connection, _ = client.sockets.listener.accept()
        except OSError:  # the client has closed it already
            return
        if self._group is None or client.connections >= _MAX_CONNECTIONS:
            connection.close()
            return
        connection.setblocking(False)
        client.connections += 1
        self._start(self._group, self._serve(client, connection))

    async def _serve(self, client: _Client, connection: socket.socket) -> None:
        writer = None
        try:
            reader, writer = await asyncio.open_connection(sock=connection)
            while True:
                async with asyncio.timeout(_IDLE_SECONDS):
                    length = int.from_bytes(await reader.readexactly(2))
                    message = await reader.readexactly(length)
                reply = await self._answer_stream(client, message)
                if reply is None:
                    return
                writer.write(len(reply).to_bytes(2) + reply)
                async with asyncio.timeout(_IDLE_SECONDS):
                    await writer.drain()
        except (OSError, EOFError, TimeoutError) as end:
            _log.debug("DNS connection ended", reason=str(end))
        finally:
            client.connections -= 1
            (writer or connection).close()

    async def _answer_stream(self, client: _Client, message: bytes) -> bytes | None:
        try:
            query = messages.parse(message)
        except messages.Malformed:
            return messages.malformed(message)
        query_id = message[:2]
        reply = answer(query, query_id, client.zones, self._rng.shuffle, messages.MAX_TCP)
        if reply is not None:
            return reply
        if not self._may_forward(client):
            return messages.failure(query, query_id, messages.SERVER_FAILURE)
        return await self._forward(client, message, query, by_tcp=True)


def _send(datagrams: socket.socket, reply: bytes, receiver: tuple[str, int]) -> None:
    try:
        datagrams.sendto(reply, receiver)
    except OSError as error:
        _log.debug("DNS answer not delivered", reason=str(error))


def _stop_listening(client: _Client) -> None:
    loop = asyncio.get_running_loop()
    for sock in (client.sockets.datagrams, client.sockets.listener):
        if sock.fileno() >= 0:
            loop.remove_reader(sock)
