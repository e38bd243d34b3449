"""Map errors to HTTP statuses and Docker's JSON error bodies.

`server` uses this for every failed request. `shoal.common.cluster.rpc` does the same for gRPC.
"""

import errno
from collections.abc import Sequence

import msgspec
from aiohttp import web

from shoal.common.error_text import printable
from shoal.model.errors import (
    AlreadyExists,
    ClusterError,
    Conflict,
    FailedPrecondition,
    Internal,
    InvalidArgument,
    NotFound,
    OutOfSequence,
    PermissionDenied,
    ResourceExhausted,
    Throttled,
    Unauthenticated,
    Unavailable,
    Unimplemented,
)

STATUS: dict[type[ClusterError], int] = {
    InvalidArgument: 400,
    FailedPrecondition: 400,
    Unauthenticated: 401,
    PermissionDenied: 403,
    NotFound: 404,
    AlreadyExists: 409,
    Conflict: 409,
    Throttled: 429,
    OutOfSequence: 500,  # as in Swarm; clients look for its message
    ResourceExhausted: 500,  # gRPC's code has no status of its own in Docker's map
    Internal: 500,
    Unimplemented: 501,
    Unavailable: 503,
}


def status_of(error: ClusterError) -> int:
    """Return the HTTP status for an error; a subclass has that of its nearest base class."""
    for kind in type(error).__mro__:
        if kind in STATUS:
            return STATUS[kind]
    return 500


def error_from_status(status: int, message: str) -> ClusterError:
    """Return the error for a response of another API server."""
    for kind, answered in STATUS.items():
        if answered == status and kind is not FailedPrecondition:
            return kind(message)
    return Internal(message)


def disk_full_error(error: Exception) -> ClusterError | None:
    """Return the error for a client if this host's disk is full; None for other errors."""
    if not isinstance(error, OSError) or error.errno not in (errno.ENOSPC, errno.EDQUOT):
        return None
    where = f"write {error.filename}: " if error.filename else ""
    return ResourceExhausted(f"{where}no space left on device: free some on this host")


def error_response(status: int, message: str, refusals: Sequence[str] = ()) -> web.Response:
    """Return a response with Docker's error body, whose message is one short line."""
    listed = {"refusals": [printable(each) for each in refusals]} if refusals else {}
    return web.Response(
        status=status,
        body=msgspec.json.encode({"message": printable(message), **listed}) + b"\n",
        content_type="application/json",
    )


def text_response_to(error: ClusterError) -> web.Response:
    """Return the response to an attach that failed: Docker sends plain text there, not JSON."""
    return web.Response(
        status=status_of(error),
        body=f"{printable(str(error))}\r\n".encode(),
        content_type="application/vnd.docker.raw-stream",
    )


def response_to(error: ClusterError) -> web.Response:
    """Return the response to a request that failed with this error."""
    refusals = error.refusals if isinstance(error, InvalidArgument) else ()
    response = error_response(status_of(error), str(error), refusals)
    if isinstance(error, Unavailable) and error.retry_after is not None:
        response.headers["Retry-After"] = str(max(1, round(error.retry_after)))
    return response
