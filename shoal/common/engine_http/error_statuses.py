"""Maps errors to HTTP statuses and back. `shoal.common.cluster.rpc` does the same for gRPC."""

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
