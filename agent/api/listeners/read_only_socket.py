"""The read-only API socket: lists, inspection, logs, statistics and events, without secrets.

It is for proxies and dashboards, which would otherwise need `docker.sock` and thereby root
access. Some reads are rejected too, because they grant further access: join tokens and the
unlock key (`/swarm`), configs, and the files of containers and images.

It has no handlers of its own. It forwards each request to `docker.sock` and masks the response,
so nothing bypasses the masking, whichever node or manager responds.
"""

from pathlib import Path

import structlog
from aiohttp import web

from shoal.common.engine_http.call import Call
from shoal.common.engine_http.client import Response
from shoal.common.engine_http.client_request import Request
from shoal.common.engine_http.response_masking import MaskedStream
from shoal.common.engine_http.reverse_proxy import request_target
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.unix_client import LOCAL_API, UnixClient
from shoal.model.api.routes.route import VIEWER, Route
from shoal.model.api.routes.table import find_route
from shoal.model.errors import PermissionDenied, Unavailable

_CONNECTION_HEADERS = frozenset(
    {"connection", "content-length", "transfer-encoding", "keep-alive"}
)

_log = structlog.get_logger(__name__)


class ReadOnlyApi:
    """Forwards requests to the API socket of this host."""

    def __init__(self, socket: Path) -> None:
        self._client = UnixClient(LOCAL_API, socket)

    def router(self) -> Router:
        """Return a router with one handler for all requests."""
        router = Router()
        for method in ("GET", "HEAD", "POST", "PUT", "DELETE"):
            router.add(method, "/{path*}", self.serve, stream=True)
        return router

    async def aclose(self) -> None:
        """Close the connections to the API socket."""
        await self._client.aclose()

    async def serve(self, call: Call) -> web.StreamResponse:
        """Forward the client's request; it is cancelled if the client disconnects."""
        check_allowed(call)
        accept = [("Accept", call.request.headers.get("Accept", "*/*"))]
        request = Request(call.request.method, request_target(call), accept)
        async with self._client.send(request) as answer:
            return await _forward_answer(call, answer)


async def _forward_answer(call: Call, answer: Response) -> web.StreamResponse:
    """Stream the response to the client, masked."""
    headers = {k.title(): v for k, v in answer.headers.items() if k not in _CONNECTION_HEADERS}
    response = web.StreamResponse(status=answer.status, headers=headers)
    is_json = "json" in answer.headers.get("content-type", "")
    is_plain = not is_json and _read_route(call).unmasked_for is VIEWER
    if is_plain and "content-length" in answer.headers:
        response.content_length = int(answer.headers["content-length"])
    call.response_started = True
    await response.prepare(call.request)
    if call.request.method == "HEAD":
        return response
    masking = None if is_plain else MaskedStream()
    try:
        async for data in answer.body:
            if part := data if masking is None else masking.feed(data):
                await response.write(part)
        if masking is not None:
            await response.write(masking.end())
    except (Unavailable, ValueError) as error:
        _log.warning("API response was interrupted", path=call.path, reason=str(error))
        raise ConnectionResetError("the response was interrupted") from error
    return response


def check_allowed(call: Call) -> None:
    """Raise PermissionDenied for a request that changes something or could reveal secrets."""
    is_read = call.request.method in ("GET", "HEAD")
    if not is_read or "%" in call.path or not _read_route(call).read_only_socket:
        raise PermissionDenied(
            f"{call.request.method} {call.path}: this socket is read-only; use docker.sock"
        )
    if "=" in call.text("ps_args"):  # renamed columns would not be masked
        raise PermissionDenied("ps_args: the read-only socket does not allow renaming columns")


def _read_route(call: Call) -> Route:
    """Return the `GET` route of the path, whose rules also hold for `HEAD`."""
    return find_route("GET", call.path)[0]
