"""The interface through which a manager connects to agents."""

import asyncio
from typing import NamedTuple, Protocol

from shoal.model.ids import NodeID


class AgentConnection(NamedTuple):
    """A new connection to an agent's Engine API; nothing was sent on it yet."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter


class AgentConnector(Protocol):
    """Opens connections to agents' Engine APIs: TCP with mutual TLS, as this manager."""

    async def connect(self, node: NodeID) -> AgentConnection:
        """Open a connection to that node's agent; the caller closes its writer.

        Raises:
            Unavailable: no response within a few seconds; the message names the node.
            NotFound: the node does not exist or has no address.
        """
        ...
