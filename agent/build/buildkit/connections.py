"""The connections of BuildKit clients, hijacked from HTTP.

gRPC for Python only uses sockets that it has opened itself, so hijacked connections are piped
through sockets in a directory that only this agent can access.
"""

import asyncio
import itertools
from collections.abc import Iterable
from pathlib import Path
from typing import Self, override

import grpc
import msgspec

from agent.build.buildkit.client_session import ClientSession
from agent.build.buildkit.list_batching import ListBatcher
from shoal.common.aio.unix_connections import open_unix_streams
from shoal.common.aio.waiting import wait_for_condition
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.hijack import HijackedResponse
from shoal.common.engine_http.reverse_proxy import Downstream, PlainUpstream, copy_both_ways
from shoal.model.errors import InvalidArgument, NotFound

OPTIONS = (("grpc.max_receive_message_length", -1), ("grpc.max_send_message_length", -1))
"""No limit on message size: gRPC messages can hold whole files."""

_OPEN_SECONDS = 10.0
HTTP2 = "h2c"
_SESSION_HEADER = "x-docker-expose-session-"


class SessionOffer(msgspec.Struct, frozen=True):
    """A client's description of a new session; `methods` are like `/package.Service/Method`."""

    id: str
    methods: frozenset[str]
    shared_key: str

    @classmethod
    def from_headers(cls, headers: Iterable[tuple[str, str]]) -> Self:
        pairs = [(name.lower().removeprefix(_SESSION_HEADER), value) for name, value in headers]
        values = dict(pairs)
        if not values.get("uuid"):
            raise InvalidArgument("the header X-Docker-Expose-Session-Uuid is missing")
        methods = frozenset(value for name, value in pairs if name == "grpc-method")
        shared_key = values.get("sharedkey", "").encode(errors="backslashreplace").decode()
        return cls(values["uuid"], methods, shared_key)


async def lead_to_server(call: Call, server_socket: Path) -> HijackedResponse:
    """Connect a client to the gRPC server on a socket, until either side closes."""
    reader, writer = await open_unix_streams(server_socket)
    client = call.upgrade(HTTP2)
    try:
        await copy_both_ways(client, PlainUpstream(reader, writer), upgraded=True)
    finally:
        writer.close()
    return client.close()


class _ToChannel(PlainUpstream):
    """The connection to the gRPC channel of a session."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        super().__init__(reader, writer)
        self._batcher = ListBatcher()

    @override
    async def send(self, data: bytes) -> None:
        await super().send(self._batcher.feed(data))


class Sessions:
    """The open client sessions, by their client-chosen IDs."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._numbers = itertools.count()
        self._sessions: dict[str, ClientSession] = {}
        self._opened = asyncio.Event()

    async def find(self, session_id: str) -> ClientSession:
        """Return a session, waiting briefly: it may open after the request that names it.

        Raises:
            NotFound: it was not opened in time.
        """
        if not await wait_for_condition(
            self._opened, lambda: session_id in self._sessions, _OPEN_SECONDS
        ):
            raise NotFound(f"the client has not opened its session {session_id}")
        return self._sessions[session_id]

    async def serve(self, client: Downstream, offer: SessionOffer) -> None:
        """Keep a client's session open until the client ends it."""
        await asyncio.to_thread(self._directory.mkdir, mode=0o700, exist_ok=True)
        socket = self._directory / f"session{next(self._numbers)}"
        ended = asyncio.Event()

        async def pipe(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            server.close()  # the channel connects once: there is only one client behind it
            socket.unlink(missing_ok=True)  # now, in case the agent dies
            try:
                await copy_both_ways(client, _ToChannel(reader, writer), upgraded=True)
            finally:
                writer.close()
                ended.set()

        server = await asyncio.start_unix_server(pipe, socket)
        try:
            async with grpc.aio.insecure_channel(f"unix:{socket}", options=OPTIONS) as channel:
                channel.get_state(try_to_connect=True)
                self._sessions[offer.id] = ClientSession(
                    channel, offer.methods, offer.shared_key
                )
                self._opened.set()
                await ended.wait()
        finally:
            self._sessions.pop(offer.id, None)
            server.close()
            socket.unlink(missing_ok=True)
