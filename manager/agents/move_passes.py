"""Connects the streams of the two agents between which a volume moves."""

from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, ExitStack

import msgspec

from manager.agents.agent_http import agent_client, node_title
from manager.agents.connector import AgentConnector
from shoal.common.aio.copy_watch import counted, follow_progress, replacing_data
from shoal.common.engine_http.client import Response
from shoal.common.engine_http.client_request import JSON_CONTENT, Header, Request, build_target
from shoal.common.linux.process_memory import bulk_transfer
from shoal.model.api.routes import shoal_routes
from shoal.model.api.routes.route import Route
from shoal.model.api.volume_moves import MoveEvent, MoveSwap
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID


async def copy_changes(
    agents: AgentConnector, source: NodeID, target: NodeID, query: Sequence[Header]
) -> MoveEvent:
    """Bring the target's partial copy up to date, and return the target's last event."""

    async def begin(node: NodeID, route: Route, body: bytes | AsyncIterator[bytes]) -> Response:
        request = Request("POST", build_target(route.path(), query=query), body=body)
        response = await stack.enter_async_context(agent_client(agents, node).send(request))
        await response.raise_for_status()
        return response

    async with AsyncExitStack() as stack:
        stack.enter_context(bulk_transfer())
        inventory = await begin(target, shoal_routes.MOVE_LIST, b"")
        changes = await begin(source, shoal_routes.MOVE_SEND, inventory.body)
        events = await begin(target, shoal_routes.MOVE_RECEIVE, changes.body)
        async for line in events.lines():
            if (event := msgspec.json.decode(line, type=MoveEvent)).is_last:
                return event
            follow_progress(event.progress)
    raise Unavailable(f"{node_title(agents, target)} did not finish the copy")


async def final_labels(agents: AgentConnector, source: NodeID, volume: str) -> dict[str, str]:
    """Return the labels for a volume's copy; raise if a container uses the volume again."""
    path = build_target(shoal_routes.MOVE_LABELS.path(), query={"name": volume})
    return dict(await agent_client(agents, source).fetch_json(Request("POST", path)))


async def swap_copy(
    agents: AgentConnector, target: NodeID, query: Sequence[Header], swap: MoveSwap
) -> None:
    path = build_target(shoal_routes.MOVE_SWAP.path(), query=query)
    request = Request("POST", path, [JSON_CONTENT], msgspec.json.encode(swap))
    with replacing_data():
        await agent_client(agents, target).fetch_json(request)


async def copy_archive(
    agents: AgentConnector, source: NodeID, target: NodeID, query: Sequence[Header]
) -> None:
    """Replace the target's volume with an archive of the source's, as all releases can."""

    async def chunks(archive: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        async for chunk in counted(archive):
            yield chunk
        last_phase.enter_context(replacing_data())

    path = build_target(shoal_routes.VOLUME_BACKUP.path(), query=query)
    with ExitStack() as last_phase:
        async with agent_client(agents, source).send(Request("GET", path)) as archive:
            await archive.raise_for_status()
            request = Request("POST", path, body=chunks(archive.body))
            async with agent_client(agents, target).send(request) as response:
                await response.raise_for_status()
