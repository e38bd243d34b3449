"""Queries of an agent share a connection, and survive the agent's closing it."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from unittest.mock import Mock

from manager.agents import agent_http, connections
from manager.agents.kept_connections import MAX_KEPT
from shoal.model.ids import NodeID
from tests.builders import make_node, tables

NODE = NodeID("n1")


class Agent:
    """Responds with the number of the connection."""

    def __init__(self) -> None:
        self.connections, self.open, self.drops_next = 0, 0, False
        self.changed = asyncio.Condition()

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        number = self.connections = self.connections + 1
        self.open += 1
        while await reader.read(4096) and not self.drops_next:
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n%02d" % number)
        self.drops_next = False
        writer.close()
        async with self.changed:
            self.open -= 1
            self.changed.notify_all()

    async def until_open(self, count: int) -> None:
        async with asyncio.timeout(20), self.changed:
            await self.changed.wait_for(lambda: self.open == count)


@asynccontextmanager
async def running(monkeypatch) -> AsyncIterator[tuple[Agent, connections.AgentConnections]]:
    agent = Agent()
    with closing(await asyncio.start_server(agent.serve, "127.0.0.1", 0)) as server:
        address = server.sockets[0].getsockname()
        monkeypatch.setattr(connections, "client_context", lambda identity: identity)
        monkeypatch.setattr(
            connections, "connect_to_agent", lambda *_: asyncio.open_connection(*address)
        )
        agents = connections.AgentConnections(tables(make_node("n1")), Mock(), Mock())
        yield agent, agents
        for connection in list(agents.kept._idle):
            agents.kept._close(connection)
        await agent.until_open(0)


async def number(agents: connections.AgentConnections, method: str = "GET") -> int:
    return int((await agent_http.ask(method, agents, NODE, "/version"))[1])


async def test_queries_share_a_connection_until_the_identity_changes(monkeypatch) -> None:
    async with running(monkeypatch) as (_, agents):
        assert [await number(agents) for _ in range(3)] == [1, 1, 1]
        monkeypatch.setattr(agents._current, "get", lambda: "renewed")
        assert await number(agents) == 2


async def test_query_is_repeated_if_the_agent_closes_a_kept_connection(monkeypatch) -> None:
    async with running(monkeypatch) as (agent, agents):
        await number(agents)
        agent.drops_next = True
        assert await number(agents) == 2


async def test_changes_get_new_connections_and_few_are_kept(monkeypatch) -> None:
    async with running(monkeypatch) as (agent, agents):
        count = MAX_KEPT + 5
        assert [await number(agents, "POST") for _ in range(count)] == [*range(1, count + 1)]
        await agent.until_open(MAX_KEPT)
