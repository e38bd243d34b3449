"""Passes a request on to the leader, for what only it has: a directory's backups, or polls."""

import msgspec
from aiohttp import web

from manager.agents.agent_http import agent_client
from manager.api.backend import Backend
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.client_request import JSON_CONTENT, Request
from shoal.common.engine_http.reverse_proxy import request_target
from shoal.model.ids import NodeID

_RELAYED = "X-Shoal-Relayed"


async def relay_to_leader(
    backend: Backend, call: Call, body: msgspec.Struct | None = None, *, is_stream: bool = False
) -> web.StreamResponse | None:
    """Return the leader's response; None if this manager is to answer."""
    if (leader := _other_leader(backend, call)) is None:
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


async def read_from_leader(backend: Backend, call: Call) -> bytes | None:
    """As `relay_to_leader`, for a GET whose response this manager has to filter."""
    if (leader := _other_leader(backend, call)) is None:
        return None
    request = Request("GET", request_target(call), [(_RELAYED, "1")])
    async with agent_client(backend.agents, leader).send(request) as response:
        await response.raise_for_status()
        return await response.read()


async def relay_download(backend: Backend, call: Call) -> web.StreamResponse | None:
    """As `relay_to_leader`, for a GET with any content. If that breaks off, so does this."""
    if (leader := _other_leader(backend, call)) is None:
        return None
    request = Request("GET", request_target(call), [(_RELAYED, "1")])
    async with agent_client(backend.agents, leader).send(request) as response:
        await response.raise_for_status()
        headers, length = response.headers, response.headers.get("content-length")
        stream = await call.stream(
            headers["content-type"],
            {name: value for name, value in headers.items() if name.startswith("x-shoal-")},
            length=int(length) if length else None,
        )
        async for chunk in response.body:
            await stream.write(chunk)
        return stream.response


def _other_leader(backend: Backend, call: Call) -> NodeID | None:
    leader = backend.leader()
    return (
        None if leader == backend.operations.me or _RELAYED in call.request.headers else leader
    )
