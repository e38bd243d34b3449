"""The leader contacts nodes without a session, and does not block its event loop."""

import asyncio
from unittest.mock import AsyncMock, Mock

import pytest
from structlog.testing import capture_logs

from manager.agents import connections
from manager.nodes.membership import manager_addresses
from manager.nodes.membership.manager_addresses import ManagerAddresses, connects_a_manager
from shoal.model.changes import Event
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.objects import ManagerInfo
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


async def test_a_refusal_is_logged_with_its_reason(monkeypatch):
    refusal = 403, b'{"message": "node m2 is no longer a manager"}'
    monkeypatch.setattr(manager_addresses, "ask", AsyncMock(return_value=refusal))
    with capture_logs() as logs:
        await ManagerAddresses(tables(make_node("n1", session=False)), Mock()).reconcile()
    assert [(line["log_level"], line["reason"]) for line in logs] == [
        ("warning", "node m2 is no longer a manager")
    ]


@pytest.mark.parametrize(
    ("before", "after", "wakes"),
    [
        ({"session": False}, {}, True),
        ({}, {"addr": "192.0.2.9"}, True),
        ({"manager": None}, {}, True),
        ({}, {"labels": {"zone": "a"}}, False),
        ({}, {"session": False}, False),
        ({"manager": None, "session": False}, {"manager": None}, False),
    ],
)
def test_only_a_managers_new_session_or_address_counts_as_connecting(before, after, wakes):
    manager = {"manager": ManagerInfo(addr="192.0.2.1:2377")}
    event = Event(before=make_node(**manager | before), after=make_node(**manager | after))
    assert connects_a_manager(event, tables()) is wakes


async def test_tls_context_is_built_once_for_each_identity(monkeypatch):
    build, current = Mock(), Mock()
    monkeypatch.setattr(connections, "client_context", build)
    monkeypatch.setattr(connections, "connect_to_agent", AsyncMock())
    agents = connections.AgentConnections(tables(make_node("n1")), current, Mock())
    for identity in ("first", "first", "renewed", "renewed"):
        current.get.return_value = identity
        await agents.connect(NodeID("n1"))
    assert [call.args for call in build.call_args_list] == [("first",), ("renewed",)]
