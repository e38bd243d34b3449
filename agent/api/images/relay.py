"""Relays a node's request for a manifest or blob to a node that it cannot reach.

Runs on managers' hosts, which store nothing. The node that holds the image receives the
reader's node ID and checks its ticket.
"""

from http import HTTPStatus

import structlog
from aiohttp import web

from agent.images.registry.connection import Connection, Request, open_session
from agent.images.registry.endpoints import Endpoint, RegistrySettings
from agent.images.registry.errors import RegistryError
from shoal.model.errors import Unavailable

_log = structlog.get_logger(__name__)

READER_HEADER = "Shoal-Reader"
_RESPONSE_HEADERS = (
    "Content-Encoding",
    "Content-Length",
    "Content-Range",
    "Content-Type",
    "Docker-Content-Digest",
)


async def relay(
    request: web.BaseRequest, path: str, holder: Endpoint, reader: str
) -> web.StreamResponse:
    """Proxy the `reader` node's request to the node that holds the image."""
    headers = {READER_HEADER: reader}
    for name in ("Range", "Accept-Encoding"):
        if name in request.headers:
            headers[name] = request.headers[name]
    forwarded = Request(method=request.method, path=path, headers=headers)
    response = web.StreamResponse()
    try:
        async with (
            open_session() as session,
            Connection(session, (holder,), RegistrySettings()).ask(forwarded) as answer,
        ):
            response.set_status(answer.status)
            for name in _RESPONSE_HEADERS:
                if name in answer.headers:
                    response.headers[name] = answer.headers[name]
            await response.prepare(request)
            async for chunk in answer.content.iter_any():
                await response.write(chunk)
    except RegistryError as error:
        return web.Response(status=error.status, text=error.text)
    except Unavailable as error:
        _log.info("image not relayed", node=reader, reason=str(error))
        if not response.prepared:
            return web.Response(status=HTTPStatus.BAD_GATEWAY, text=str(error))
        if request.transport is not None:
            request.transport.close()  # the reader falls back to the next node
        return response
    await response.write_eof()
    return response
