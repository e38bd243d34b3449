"""Follows one agent's traffic stream."""

from collections.abc import Awaitable, Callable

import msgspec

from manager.agents.agent_http import agent_client
from manager.agents.connector import AgentConnector
from shoal.common.engine_http.client_request import JSON_CONTENT, Request
from shoal.model.api.routes.shoal_routes import HOST_TRAFFIC
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.traffic import NodeTraffic, TrafficQuery

FollowTraffic = Callable[[NodeID, TrafficQuery, Callable[[NodeTraffic], None]], Awaitable[None]]
"""Passes on a node's reports until its stream ends. Raises `ClusterError` or `OSError`."""


async def follow_agent(
    agents: AgentConnector,
    node: NodeID,
    query: TrafficQuery,
    receive: Callable[[NodeTraffic], None],
) -> None:
    """The real `FollowTraffic`."""
    request = Request("POST", HOST_TRAFFIC.path(), [JSON_CONTENT], msgspec.json.encode(query))
    async with agent_client(agents, node).send(request) as response:
        if response.status != 200:
            raise Unavailable(f"node {node} reports no traffic: status {response.status}")
        async for line in response.lines():
            try:
                receive(msgspec.json.decode(line, type=NodeTraffic))
            except msgspec.MsgspecError as error:
                raise Unavailable(f"node {node} sent an invalid report: {error}") from error
