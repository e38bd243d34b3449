"""Asks the other managers whether they have a quorum, when this manager's store is silent."""

import asyncio
from contextlib import suppress
from http import HTTPStatus

from manager.agents import agent_http
from manager.agents.connector import AgentConnector
from manager.monitoring.problems.facts import OtherManagers
from manager.state.view import View
from manager.store.read_barrier import TIMEOUT_SECONDS
from shoal.common.aio.stalls import awake_timeout
from shoal.model.api.routes.docker_routes import NODE_INSPECT
from shoal.model.errors import ClusterError
from shoal.model.ids import NodeID

_SECONDS = TIMEOUT_SECONDS + 1
"""A manager without a quorum says so only after its own timeout."""


async def ask_other_managers(view: View, agents: AgentConnector, me: NodeID) -> OtherManagers:
    """Have each one read this node's record, which needs a quorum."""
    statuses: dict[NodeID, int] = {}
    asking: list[asyncio.Task[None]] = []

    async def ask(node: NodeID) -> None:
        with suppress(ClusterError, OSError):  # the result shows that it has not answered
            async with awake_timeout(_SECONDS):
                statuses[node], _ = await agent_http.get(agents, node, NODE_INSPECT.path(id=me))
        if statuses.get(node) == HTTPStatus.OK:
            for task in asking:
                task.cancel()

    others = [node.id for node in view.nodes() if node.manager is not None and node.id != me]
    async with asyncio.TaskGroup() as group:
        asking.extend(group.create_task(ask(node), name="quorum query") for node in others)
    refusing = (n for n, status in statuses.items() if status == HTTPStatus.SERVICE_UNAVAILABLE)
    return OtherManagers(
        asked_by=me,
        have_quorum=HTTPStatus.OK in statuses.values(),
        unknown=frozenset(others).difference(refusing),
    )
