"""gRPC servers and channels with mutual TLS, and mapping of errors to status codes.

A server accepts a call only if its access table allows the method for the caller's role;
methods that are not in the table are refused. Servicers raise errors of `shoal.model.errors`
and callers of `unary` get the same classes, so that neither sees status codes. Managers run
servers; agents and managers open channels.
"""

import inspect
import os
from collections.abc import Awaitable, Callable, Mapping
from contextlib import aclosing
from typing import Any, Protocol, override
from urllib.parse import quote, unquote

import grpc
import grpc.aio
import structlog

from shoal.common.clock import Clock
from shoal.common.error_text import shortened
from shoal.common.pki.certificates import Peer, Role, cluster_role_name
from shoal.common.pki.identity import CurrentIdentity, Identity
from shoal.common.pki.tls import grpc_channel_credentials, grpc_server_credentials, peer_of_call
from shoal.model.errors import (
    CODE_METADATA,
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
    code_of,
    first_of,
)

_log = structlog.get_logger(__name__)


MAX_MESSAGE_BYTES = 16 * 1024 * 1024
"""Sized for the largest message: the complete assignments of a full node."""
_WINDOW_BYTES = 4 * 1024 * 1024

EVERY_ROLE = frozenset(Role)
MANAGERS = frozenset({Role.MANAGER})

Access = Mapping[str, frozenset[Role]]
"""Roles that may call each method; keys are full names such as `/shoal.CA/Renew`."""

CODE_OF_ERROR: Mapping[type[ClusterError], grpc.StatusCode] = {
    ClusterError: grpc.StatusCode.UNKNOWN,
    InvalidArgument: grpc.StatusCode.INVALID_ARGUMENT,
    NotFound: grpc.StatusCode.NOT_FOUND,
    AlreadyExists: grpc.StatusCode.ALREADY_EXISTS,
    Conflict: grpc.StatusCode.ABORTED,
    OutOfSequence: grpc.StatusCode.ABORTED,
    FailedPrecondition: grpc.StatusCode.FAILED_PRECONDITION,
    PermissionDenied: grpc.StatusCode.PERMISSION_DENIED,
    Unauthenticated: grpc.StatusCode.UNAUTHENTICATED,
    ResourceExhausted: grpc.StatusCode.RESOURCE_EXHAUSTED,
    Unavailable: grpc.StatusCode.UNAVAILABLE,
    Throttled: grpc.StatusCode.UNAVAILABLE,
    Unimplemented: grpc.StatusCode.UNIMPLEMENTED,
    Internal: grpc.StatusCode.INTERNAL,
}

ERROR_OF_CODE: Mapping[grpc.StatusCode, type[ClusterError]] = {
    **{code: kind for kind, code in CODE_OF_ERROR.items() if kind is not OutOfSequence},
    grpc.StatusCode.OK: Internal,
    grpc.StatusCode.UNKNOWN: Internal,
    grpc.StatusCode.DATA_LOSS: Internal,
    grpc.StatusCode.CANCELLED: Unavailable,
    grpc.StatusCode.DEADLINE_EXCEEDED: Unavailable,
    grpc.StatusCode.OUT_OF_RANGE: InvalidArgument,
}
"""The error class for each status code, used when the response names no Shoal error class."""

_ERROR_CLASS = "shoal-kind"
_ERROR_CLASSES: Mapping[str, type[ClusterError]] = {
    kind.__name__: kind for kind in CODE_OF_ERROR
}
_FIELD = "shoal-field"
_RETRY_AFTER = "shoal-retry-after"

_OPTIONS = (
    ("grpc.max_send_message_length", MAX_MESSAGE_BYTES),
    ("grpc.max_receive_message_length", MAX_MESSAGE_BYTES),
    ("grpc.keepalive_time_ms", 10_000),
    ("grpc.keepalive_timeout_ms", 5_000),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    # A fixed flow control window. To size one, gRPC would ping after heartbeats, and each ping
    # wakes its threads on both sides about twenty times.
    ("grpc.http2.bdp_probe", 0),
    ("grpc.http2.lookahead_bytes", _WINDOW_BYTES),
)
_SERVER_OPTIONS = (
    *_OPTIONS,
    ("grpc.http2.min_ping_interval_without_data_ms", 5_000),
    ("grpc.server_handshake_timeout_ms", 5_000),
    ("grpc.max_concurrent_streams", 256),
    ("grpc.so_reuseport", 0),  # a second manager must fail, not share the port
)
_CHANNEL_OPTIONS = (
    *_OPTIONS,
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 2_000),
    ("grpc.max_reconnect_backoff_ms", 5_000),
    ("grpc.use_local_subchannel_pool", 1),  # a renewed certificate needs a new connection
    ("grpc.enable_http_proxy", 0),
)


_MAX_FIELD_LENGTH = 500


def disable_fork_handlers() -> None:
    """Keep gRPC from ending its threads at each fork. Call it before any channel or server.

    On a host without free pids they cannot start again, and every later call would hang. A
    daemon forks only to execute a program, which does not need the handlers.
    """
    os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"


def unconnected_channel() -> grpc.aio.Channel:
    """Return a channel that never connects. With it, gRPC keeps its threads and descriptors.

    It releases them with its last channel, and aborts the process if it cannot get them again.
    """
    return grpc.aio.insecure_channel(f"unix:{os.devnull}")


def to_status(error: ClusterError) -> tuple[grpc.StatusCode, str, grpc.aio.Metadata]:
    """Return status code, message and trailing metadata for an error."""
    kind = _class_with_code(error)
    details = grpc.aio.Metadata((_ERROR_CLASS, kind.__name__), code_metadata(error))
    if isinstance(error, InvalidArgument) and error.field:
        details.add(_FIELD, quote(error.field[:_MAX_FIELD_LENGTH]))
    if isinstance(error, Unavailable) and error.retry_after is not None:
        details.add(_RETRY_AFTER, f"{error.retry_after:g}")
    return CODE_OF_ERROR[kind], shortened(str(error)), details


def code_metadata(error: ClusterError) -> tuple[str, str]:
    """Return the metadata entry for an error's code."""
    return CODE_METADATA, quote(code_of(error))


def _class_with_code(error: ClusterError) -> type[ClusterError]:
    """Return the error's class, or its nearest base class that has a status code."""
    return next(kind for kind in type(error).__mro__ if kind in CODE_OF_ERROR)


def from_status(failure: grpc.aio.AioRpcError) -> ClusterError:
    """Return the error for a failed call; an unreachable peer or a timeout is Unavailable."""
    details = {key: str(value) for key, value in failure.trailing_metadata() or ()}
    kind = _ERROR_CLASSES.get(details.get(_ERROR_CLASS, ""), ERROR_OF_CODE[failure.code()])
    message = failure.details() or f"the call failed with {failure.code().name}"
    error = kind(message)
    if isinstance(error, InvalidArgument):
        error.field = unquote(details.get(_FIELD, ""))
    if isinstance(error, Unavailable):
        error.retry_after = _seconds(details.get(_RETRY_AFTER))
    if (code := unquote(details.get(CODE_METADATA, error.code))) != error.code:
        error.code = code
    return error


def _seconds(text: str | None) -> float | None:
    try:
        return float(text) if text is not None else None
    except ValueError:
        return None


class UnaryMethod[Request, Response](Protocol):
    """A unary method of a gRPC stub."""

    def __call__(
        self, request: Request, /, *, timeout: float | None = None
    ) -> Awaitable[Response]: ...


async def unary[Request, Response](
    method: UnaryMethod[Request, Response], request: Request, *, seconds: float
) -> Response:
    """Make one call with a propagated deadline; raises only `ClusterError`."""
    try:
        return await method(request, timeout=seconds)
    except grpc.aio.AioRpcError as failure:
        raise from_status(failure) from failure


def channel(
    address: str, identity: Identity, server_name: str | None = None
) -> grpc.aio.Channel:
    """Open a channel to `host:port` with this node's certificate.

    The server must be a manager of the same cluster, or have `server_name` (a node ID) in its
    certificate. Use one channel for each peer, and a new one when the identity changes.
    """
    name = server_name or cluster_role_name(Role.MANAGER, identity.cluster_id)
    return grpc.aio.secure_channel(
        address,
        grpc_channel_credentials(identity),
        options=(*_CHANNEL_OPTIONS, ("grpc.ssl_target_name_override", name)),
    )


CheckPeer = Callable[[Peer], None]
"""Raises PermissionDenied for a peer whose valid certificate the cluster no longer accepts.

It is not called for methods that every role may use: a demoted manager must still be able to
open its session and to get its worker certificate, since that is how it learns of its demotion.
"""


def server(
    current: CurrentIdentity, access: Access, clock: Clock, check_peer: CheckPeer | None = None
) -> grpc.aio.Server:
    """Create a server without ports. Add servicers, call `bind`, then start it."""
    return grpc.aio.server(
        interceptors=(_AccessInterceptor(current, access, clock, check_peer),),
        options=_SERVER_OPTIONS,
    )


def bind(on: grpc.aio.Server, address: str, current: CurrentIdentity) -> int:
    """Listen on `host:port` with mutual TLS and return the port; port 0 means any free one."""
    try:
        port = on.add_secure_port(address, grpc_server_credentials(current))
    except RuntimeError as error:
        raise Unavailable(f"cannot listen on {address}: the port is taken") from error
    return port


class _AccessInterceptor(grpc.aio.ServerInterceptor):
    """Authenticates and authorizes each call, and converts errors to status codes."""

    def __init__(
        self,
        current: CurrentIdentity,
        access: Access,
        clock: Clock,
        check_peer: CheckPeer | None,
    ) -> None:
        self._current = current
        self._access = access
        self._clock = clock
        self._check_peer = check_peer

    @override
    async def intercept_service[Request, Response](
        self,
        continuation: Callable[
            [grpc.HandlerCallDetails],
            Awaitable[grpc.RpcMethodHandler[Request, Response] | None],
        ],
        handler_call_details: grpc.HandlerCallDetails,
    ) -> grpc.RpcMethodHandler[Request, Response] | None:
        handler = await continuation(handler_call_details)
        if handler is None:
            return handler
        return self._wrapped(str(handler_call_details.method), handler)

    def _wrapped(
        self, method: str, handler: grpc.RpcMethodHandler[Any, Any]
    ) -> grpc.RpcMethodHandler[Any, Any]:
        make, behaviour = _factory_and_behaviour(handler)
        if inspect.isasyncgenfunction(behaviour):
            behaviour = _writing_handler(behaviour)
        wrapped: grpc.RpcMethodHandler[Any, Any] = make(
            self._guarded(method, behaviour),
            request_deserializer=handler.request_deserializer,
            response_serializer=handler.response_serializer,
        )
        return wrapped

    def _guarded(self, method: str, behaviour: Any) -> Any:
        async def guarded(request: Any, context: Any) -> Any:
            try:
                self.check(method, peer_of_call(context))
                return await behaviour(request, context)
            except Exception as error:  # noqa: BLE001 - `_abort` converts and logs it
                await _abort(method, context, error)

        return guarded

    def check(self, method: str, peer: Peer) -> None:
        """Raise an error unless this peer may call this method now."""
        cluster = self._current.get().cluster_id
        if peer.cluster_id != cluster:
            raise Unauthenticated(
                f"node {peer.node_id} belongs to cluster {peer.cluster_id}, not to {cluster}"
            )
        if peer.not_after <= self._clock.now():
            raise Unauthenticated(
                f"the certificate of node {peer.node_id} expired at"
                f" {peer.not_after.isoformat()}; check the clocks; the node renews it by"
                " itself"
            )
        allowed = self._access.get(method, frozenset())
        if peer.role not in allowed:
            raise PermissionDenied(
                f"node {peer.node_id} is a {peer.role} and may not call {method}"
            )
        if self._check_peer is not None and allowed != EVERY_ROLE:
            self._check_peer(peer)


def _factory_and_behaviour(handler: grpc.RpcMethodHandler[Any, Any]) -> tuple[Any, Any]:
    if handler.request_streaming and handler.response_streaming:
        return grpc.stream_stream_rpc_method_handler, handler.stream_stream
    if handler.request_streaming:
        return grpc.stream_unary_rpc_method_handler, handler.stream_unary
    if handler.response_streaming:
        return grpc.unary_stream_rpc_method_handler, handler.unary_stream
    return grpc.unary_unary_rpc_method_handler, handler.unary_unary


def _writing_handler(behaviour: Any) -> Any:
    """Wrap a generator handler in a coroutine that writes its responses.

    Unlike gRPC, the wrapper closes the generator when the call is cancelled.
    """

    async def write_all(request: Any, context: Any) -> None:
        async with aclosing(behaviour(request, context)) as items:
            async for item in items:
                await context.write(item)

    return write_all


def _single_error(error: Exception) -> Exception:
    """Unwrap an ExceptionGroup to its first error, if all its errors are expected ones."""
    if not isinstance(error, ExceptionGroup):
        return error
    ours, others = error.split((ClusterError, grpc.aio.InternalError))
    if ours is None or others is not None:
        return error
    return first_of(ours)


async def _abort(method: str, context: Any, error: Exception) -> None:
    """End a call with an error's status, unless `context.abort` has already ended it."""
    if isinstance(error, grpc.aio.AbortError):
        raise error
    error = _single_error(error)
    # from a write to a client that just disconnected
    if isinstance(error, grpc.aio.InternalError):
        error = Unavailable(f"the connection broke: {error}")
    if isinstance(error, ClusterError):
        known = error
        kind = type(error).__name__
        _log.info("call refused", method=method, kind=kind, reason=str(error))
    else:
        _log.error("call failed", method=method, exc_info=error)
        known = Internal(f"{method} failed inside the manager; see its log")
    code, message, details = to_status(known)
    await context.abort(code, message, tuple(details))
