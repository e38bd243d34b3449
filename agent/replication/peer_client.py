"""Sends a primary's calls to the other node's agent, over its API port with mutual TLS."""

import asyncio
from collections.abc import Callable
from typing import Any

import msgspec
from msgspec.structs import replace

from agent.replication.peers import (
    Confirm,
    Hashes,
    Inspect,
    Inspection,
    PeerRequest,
    Reserve,
    Seal,
    Serve,
    Serving,
)
from shoal.common.engine_http.client import Client, Streams
from shoal.common.engine_http.client_request import JSON_CONTENT, Request
from shoal.common.host.config import HostConfig
from shoal.common.linux.keep_alive import enable_keep_alive
from shoal.common.pki.identity import Identity
from shoal.common.pki.tls import client_context
from shoal.model.api.routes import copy_routes
from shoal.model.api.routes.route import Route
from shoal.model.errors import FailedPrecondition, InvalidArgument, Unavailable
from shoal.model.ids import NodeID

_CONNECT_SECONDS = 10.0


class AgentPeers:
    """The `Peers` of a real node. The arguments return the node's present values."""

    def __init__(
        self, host: Callable[[], HostConfig], identity: Callable[[], Identity]
    ) -> None:
        self._host = host
        self._identity = identity

    def to(self, node: NodeID, address: str) -> AgentPeer:
        host = self._host()
        return AgentPeer(node, host.direct(address), host.agent_port, self._identity())


class AgentPeer:
    """The agent that has the certificate of `node`."""

    def __init__(self, node: NodeID, address: str, port: int, identity: Identity) -> None:
        self._node, self._address, self._port, self._identity = node, address, port, identity
        self._name = f"the agent at {address}"

    async def inspect(self, request: Inspect) -> Inspection:
        return self._decode(await self._call(copy_routes.COPY_INSPECT, request), Inspection)

    async def serve(self, request: Serve) -> Serving:
        answer = await self._call_with_mark(copy_routes.COPY_SERVE, request)
        serving = self._decode(answer, Serving)
        # Behind 1:1 NAT the server listens on another IP address than the one that reaches it.
        return replace(serving, server=replace(serving.server, address=self._address))

    async def hashes(self, request: Hashes) -> list[bytes]:
        return self._decode(await self._call(copy_routes.COPY_HASHES, request), list[bytes])

    async def reserve(self, request: Reserve) -> None:
        await self._call(copy_routes.COPY_RESERVE, request)

    async def confirm(self, request: Confirm) -> None:
        await self._call_with_mark(copy_routes.COPY_CONFIRM, request)

    async def seal(self, request: Seal) -> None:
        await self._call(copy_routes.COPY_SEAL, request)

    async def _call(self, route: Route, request: PeerRequest) -> Any:
        body = msgspec.json.encode(request)
        client = Client(self._name, self._connect)
        return await client.fetch_json(
            Request(route.method, route.path(), [JSON_CONTENT], body)
        )

    async def _call_with_mark(self, route: Route, request: Serve | Confirm) -> Any:
        """Make a call that the other copy refuses unless it has the right mark."""
        try:
            return await self._call(route, request)
        except InvalidArgument as error:  # HTTP has one status for both
            raise FailedPrecondition(str(error)) from error

    def _decode[T](self, answer: Any, kind: type[T]) -> T:
        try:
            return msgspec.convert(answer, kind)
        except msgspec.ValidationError as error:
            raise Unavailable(f"{self._name} sent an invalid response: {error}") from error

    async def _connect(self) -> Streams:
        context = client_context(self._identity)
        try:
            async with asyncio.timeout(_CONNECT_SECONDS):
                reader, writer = await asyncio.open_connection(
                    self._address, self._port, ssl=context, server_hostname=self._node
                )
            if not writer.is_closing() and (connection := writer.get_extra_info("socket")):
                enable_keep_alive(connection)
        except (OSError, TimeoutError) as error:
            raise Unavailable(
                f"{self._name} does not respond ({str(error) or 'timed out'}): check that port"
                f" {self._port}/tcp is open between the two nodes"
            ) from error
        return reader, writer
