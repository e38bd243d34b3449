"""Reaching many nodes without a session does not block the leader's event loop."""

import asyncio
from unittest.mock import AsyncMock, Mock

from manager.agents import connections
from manager.membership.manager_addresses import ManagerAddresses
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from tests.builders import make_node, tables


async def test_nodes_are_contacted_in_separate_rounds_of_the_event_loop():
    view = tables(*(make_node(f"n{number}", session=False) for number in range(20)))
    agents = Mock(connect=AsyncMock(side_effect=Unavailable("refused")))
    async with asyncio.TaskGroup() as group:
        sending = group.create_task(ManagerAddresses(view, agents).reconcile())
        while not sending.done():
            before = agents.connect.call_count
            await asyncio.sleep(0)
            assert agents.connect.call_count <= before + 1
    assert agents.connect.call_count == 20


async def test_tls_context_is_built_once_for_each_identity(monkeypatch):
    build, current = Mock(), Mock()
    monkeypatch.setattr(connections, "client_context", build)
    monkeypatch.setattr(connections, "connect_to_agent", AsyncMock())
    agents = connections.AgentConnections(tables(make_node("n1")), current, Mock())
    for identity in ("first", "first", "renewed", "renewed"):
        current.get.return_value = identity
        await agents.connect(NodeID("n1"))
    assert [call.args for call in build.call_args_list] == [("first",), ("renewed",)]
