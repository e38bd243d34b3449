"""Jobs that an agent runs for as long as their request lasts, and reports as lines of JSON."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import msgspec

from manager.agents.agent_http import agent_client
from manager.agents.connector import AgentConnector
from shoal.common.aio.stalls import awake_timeout
from shoal.common.engine_http.client_request import JSON_CONTENT, Request
from shoal.model.api.routes.route import Route
from shoal.model.errors import Unavailable
from shoal.model.objects import Node

SILENT_SECONDS = 120.0


async def job_events[E](
    agents: AgentConnector, node: Node, route: Route, job: object, kind: type[E]
) -> AsyncGenerator[E]:
    """Yield a job's events; closing the generator ends the job."""
    request = Request("POST", route.path(), [JSON_CONTENT], msgspec.json.encode(job))
    async with AsyncExitStack() as stack:
        async with _responding(node):
            response = await stack.enter_async_context(
                agent_client(agents, node.id).send(request)
            )
            await response.raise_for_status()
        lines = response.lines()
        while True:
            async with _responding(node):
                if (line := await anext(lines, None)) is None:
                    return
                event = msgspec.json.decode(line, type=kind)
            yield event


@asynccontextmanager
async def _responding(node: Node) -> AsyncIterator[None]:
    try:
        async with awake_timeout(SILENT_SECONDS):
            yield
    except TimeoutError as error:
        raise Unavailable(
            f"node {node.name} has not responded for {SILENT_SECONDS:.0f} s"
        ) from error
    except msgspec.MsgspecError as error:
        raise Unavailable(f"node {node.name} sent an invalid response: {error}") from error
