"""HTTP requests from a manager to the agents of other hosts."""

from collections.abc import Mapping
from functools import partial

from manager.agents.connections import AgentConnections
from manager.agents.connector import AgentConnector
from manager.agents.kept_connections import KeepingClient
from shoal.common.engine_http.callers import caller_headers
from shoal.common.engine_http.client import Client
from shoal.common.engine_http.client_request import JSON_CONTENT, Header, Request
from shoal.common.engine_http.hop import HOP
from shoal.model.ids import NodeID


def node_title(agents: AgentConnector, node: NodeID) -> str:
    """Return how messages refer to a node."""
    return f"node {agents.name_of(node) if isinstance(agents, AgentConnections) else node}"


def agent_client(agents: AgentConnector, node: NodeID) -> Client:
    """Return a client for a node's agent. Its requests are marked as coming from a manager."""
    server, connect = node_title(agents, node), partial(agents.connect, node)
    if isinstance(agents, AgentConnections):
        return KeepingClient(
            server, connect, manager_headers, agents.kept, agents.route_to(node)
        )
    return Client(server, connect, manager_headers)


def manager_headers() -> list[Header]:
    """Return the headers that mark a request as a manager's."""
    return [(HOP, "manager"), *caller_headers()]


async def ask(
    method: str,
    agents: AgentConnector,
    node: NodeID,
    target: str,
    headers: Mapping[str, str] | None = None,
    *,
    content: bytes = b"",
    limit: int = 1 << 20,
) -> tuple[int, bytes]:
    """Send a request, with JSON as its `content`; return the status and the body.

    Raises:
        Unavailable: the agent does not respond, or sends more than `limit` bytes.
    """
    sent = [*(headers or {}).items(), *([JSON_CONTENT] if content else [])]
    request = Request(method, target, sent, content)
    return await agent_client(agents, node).fetch(request, limit)


get = partial(ask, "GET")
