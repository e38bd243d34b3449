"""Opens connections to the Engine APIs of agents, by node, with mutual TLS."""

import asyncio
import socket
import ssl
from collections.abc import Hashable
from contextlib import ExitStack
from functools import lru_cache

from manager.agents.connector import AgentConnection
from manager.agents.kept_connections import KeptConnections
from manager.store.memory import Memory
from shoal.common.aio.stalls import awake_timeout
from shoal.common.host.config import HostConfig
from shoal.common.linux.keep_alive import enable_keep_alive
from shoal.common.pki.identity import CurrentIdentity
from shoal.common.pki.tls import client_context
from shoal.model.errors import NotFound, Unavailable
from shoal.model.ids import NodeID

OPEN_SECONDS = 3.0
HANDSHAKE_SECONDS = 10.0
"""TLS handshake timeout; longer than the connect timeout, as a busy agent is slow."""


class AgentConnections:
    """The `AgentConnector` that connects to agents over TCP with mutual TLS."""

    def __init__(self, memory: Memory, current: CurrentIdentity, config: HostConfig) -> None:
        self._memory = memory
        self._current = current
        self._config = config
        self._context = lru_cache(maxsize=1)(client_context)  # building one takes milliseconds
        self.kept = KeptConnections()

    def route_to(self, node: NodeID) -> Hashable:
        """Return what a kept connection must have been opened with, to be used for the node."""
        found = self._memory.node(node)
        return node, found and found.addr, self._context(self._current.get())

    def name_of(self, node: NodeID) -> str:
        """Return a node's name for messages; the ID of one that was removed."""
        found = self._memory.node(node)
        return found.name if found is not None else node

    async def connect(self, node: NodeID) -> AgentConnection:
        found = self._memory.node(node)
        if found is None or not found.addr:
            raise NotFound(f"node {self.name_of(node)} has no address in this cluster")
        context = self._context(self._current.get())
        address = (self._config.direct(found.addr), self._config.agent_port)
        return await connect_to_agent(node, found.name, address, context)


async def connect_to_agent(
    node: NodeID, name: str, address: tuple[str, int], context: ssl.SSLContext
) -> AgentConnection:
    """Connect to an agent and verify its node ID; errors refer to it as `name`."""
    try:
        opened = await _open_socket(address)
        async with awake_timeout(HANDSHAKE_SECONDS):
            reader, writer = await asyncio.open_connection(
                sock=opened, ssl=context, server_hostname=node
            )
        # A client following an idle log must notice when the host loses power.
        if not writer.is_closing() and (connection := writer.get_extra_info("socket")):
            enable_keep_alive(connection)
    except (OSError, TimeoutError) as error:
        why = str(error) or "timed out"
        raise Unavailable(f"the agent of node {name} does not respond: {why}") from error
    return AgentConnection(reader, writer)


async def _open_socket(address: tuple[str, int]) -> socket.socket:
    family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
    with ExitStack() as on_failure:
        # asyncio disables Nagle's algorithm only if the protocol is given explicitly.
        opened = on_failure.enter_context(socket.socket(family, proto=socket.IPPROTO_TCP))
        opened.settimeout(0)
        async with awake_timeout(OPEN_SECONDS):
            await asyncio.get_running_loop().sock_connect(opened, address)
        on_failure.pop_all()
    return opened
