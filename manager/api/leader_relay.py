"""Passes a request on to the leader, for what only it has: a directory's backups, or polls."""

import msgspec
from aiohttp import web

from manager.agents.agent_http import agent_client
from manager.api.backend import Backend
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.client_request import JSON_CONTENT, Request

_RELAYED = "X-Shoal-Relayed"


async def relay_to_leader(
    backend: Backend, call: Call, body: msgspec.Struct | None = None, *, is_stream: bool = False
) -> web.StreamResponse | None:
    """Return the leader's response; None if this manager is to answer."""
    leader = backend.leader()
    if leader is None or leader == backend.operations.me or _RELAYED in call.request.headers:
        return None
    content = msgspec.json.encode(body) if body is not None else b""
    request = Request(
        call.request.method, call.request.raw_path, [(_RELAYED, "1"), JSON_CONTENT], content
    )
    async with agent_client(backend.agents, leader).send(request) as response:
        await response.raise_for_status()
        if not is_stream:
            return call.json_bytes(await response.read(), response.status)
        stream = await call.stream("application/json")
        async for line in response.lines():
            await stream.write(line)
        return stream.response
