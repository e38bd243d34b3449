"""HTTP requests from a manager to the agents of other hosts, each on a new connection."""

from collections.abc import Mapping
from functools import partial

from manager.agents.connector import AgentConnector
from shoal.common.engine_http.callers import caller_headers
from shoal.common.engine_http.client import Client
from shoal.common.engine_http.client_request import JSON_CONTENT, Request
from shoal.common.engine_http.hop import HOP
from shoal.model.ids import NodeID


def agent_client(agents: AgentConnector, node: NodeID) -> Client:
    """Return a client for a node's agent. Its requests are marked as coming from a manager."""
    return Client(
        f"node {node}",
        partial(agents.connect, node),
        lambda: [(HOP, "manager"), *caller_headers()],
    )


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
