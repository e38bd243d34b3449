"""The protocol between joining hosts and managers: paths, JSON bodies, errors.

It is JSON over HTTPS, on the port after the managers' gRPC port. `join_client` is the client,
`manager.nodes.membership.join_listener` the server.
"""

import ipaddress
from http import HTTPStatus

import msgspec
from msgspec import Struct

from shoal.model import errors
from shoal.model.api.mesh import MeshCandidate, MeshMembership
from shoal.model.errors import ClusterError, InvalidArgument, Unavailable
from shoal.model.formats.numbers import parse_integer_in_range
from shoal.model.problems.wrong_clocks import ClockSkew

ROOTS_PATH = "/v1/roots"
CERTIFICATES_PATH = "/v1/certificates"
RENEWALS_PATH = "/v1/renewals"
MESH_MEMBERS_PATH = "/v1/mesh-members"
CLOCK_PATH = "/v1/clock"
CLOCK_SECONDS = 30.0
"""The shortest interval at which a node compares its clock with a manager's."""
DEFAULT_MANAGER_PORT = 2377
MAX_REQUEST_BYTES = 16 * 1024
MAX_ANSWER_BYTES = 256 * 1024
MAX_TOPOLOGY_BYTES = 32 << 20


class Roots(Struct, frozen=True, kw_only=True):
    """Response of `ROOTS_PATH`: the root certificates in PEM.

    `agent_port` is the port on which managers contact agents. `mesh_subnet` is empty unless the
    cluster has a WireGuard mesh.
    """

    roots: str
    agent_port: int
    mesh_subnet: str = ""


class MemberRequest(Struct, frozen=True, kw_only=True):
    """Request to `MESH_MEMBERS_PATH`: a host outside the mesh asks for a mesh address."""

    token: str
    candidate: MeshCandidate


class MemberAnswer(Struct, frozen=True, kw_only=True):
    """The host's membership; `manager` is the responder's gRPC address inside the mesh."""

    membership: MeshMembership
    manager: str


class CertificateRequest(Struct, frozen=True, kw_only=True):
    """Request to `CERTIFICATES_PATH`: a joining host requests its certificate.

    `address` is where other hosts reach the node; if empty, the manager uses the connection's
    source address. `availability` is the new node's: active, pause or drain.
    """

    csr: str
    token: str
    hostname: str
    address: str = ""
    availability: str = "active"


class RenewalRequest(Struct, frozen=True, kw_only=True):
    """Request to `RENEWALS_PATH` to renew an expired `certificate`, whose key signed `csr`."""

    csr: str
    certificate: str


class ClockRequest(Struct, frozen=True, kw_only=True):
    """Request to `CLOCK_PATH`. A node that reports a `skew` signs it with its own key.

    `challenge` is from this manager's last answer.
    """

    skew: ClockSkew | None = None
    challenge: str = ""
    certificate: str = ""
    signature: bytes = b""


class ClockAnswer(Struct, frozen=True, kw_only=True):
    """The manager's Unix time, and when to ask again. `challenge` dates a report."""

    time: float
    next_seconds: float
    challenge: str = ""


def signed_part(skew: ClockSkew, challenge: str) -> bytes:
    """Return what the signature of a `ClockRequest` covers."""
    return f"shoal clock skew\0{skew.seconds}\0{skew.manager}\0{challenge}".encode()


class CertificateAnswer(Struct, frozen=True, kw_only=True):
    """Response with a signed certificate; `managers` are gRPC addresses (`host:port`)."""

    certificate: str
    roots: str
    managers: tuple[str, ...]


class Refusal(Struct, frozen=True, kw_only=True):
    """Body of every error: the name of a class in `shoal.model.errors`, and its message."""

    kind: str
    message: str
    field: str = ""
    retry_after: float | None = None


STATUS_OF: dict[type[ClusterError], HTTPStatus] = {
    errors.InvalidArgument: HTTPStatus.BAD_REQUEST,
    errors.NotFound: HTTPStatus.NOT_FOUND,
    errors.AlreadyExists: HTTPStatus.CONFLICT,
    errors.Conflict: HTTPStatus.CONFLICT,
    errors.OutOfSequence: HTTPStatus.CONFLICT,
    errors.FailedPrecondition: HTTPStatus.PRECONDITION_FAILED,
    errors.PermissionDenied: HTTPStatus.FORBIDDEN,
    errors.Unauthenticated: HTTPStatus.UNAUTHORIZED,
    errors.ResourceExhausted: HTTPStatus.TOO_MANY_REQUESTS,
    errors.Unavailable: HTTPStatus.SERVICE_UNAVAILABLE,
    errors.Unimplemented: HTTPStatus.NOT_IMPLEMENTED,
    errors.Internal: HTTPStatus.INTERNAL_SERVER_ERROR,
}
_CLASS_OF: dict[str, type[ClusterError]] = {kind.__name__: kind for kind in STATUS_OF}


def encode_error(error: ClusterError) -> tuple[HTTPStatus, bytes]:
    """Return the HTTP status and body for an error."""
    status = STATUS_OF.get(type(error), HTTPStatus.INTERNAL_SERVER_ERROR)
    body = Refusal(
        kind=type(error).__name__,
        message=str(error),
        field=error.field if isinstance(error, InvalidArgument) else "",
        retry_after=error.retry_after if isinstance(error, Unavailable) else None,
    )
    return status, msgspec.json.encode(body)


def decode_error(status: int, body: bytes) -> ClusterError:
    """Return the error in a response; Internal if the server does not speak this protocol."""
    try:
        refusal = msgspec.json.decode(body, type=Refusal)
    except msgspec.MsgspecError:
        return errors.Internal(
            f"the manager responded with {status} in an unknown format: is this the joining"
            " port?"
        )
    kind = _CLASS_OF.get(refusal.kind, errors.Internal)
    if kind is InvalidArgument:
        return InvalidArgument(refusal.message, field=refusal.field)
    if kind is Unavailable:
        return Unavailable(refusal.message, retry_after=refusal.retry_after)
    return kind(refusal.message)


_ADDRESS_NAMES = {"RemoteAddrs": "remote", "ListenAddr": "listen"}


def split_address(
    address: str, default_port: int, field: str = "RemoteAddrs"
) -> tuple[str, int]:
    """Split `host`, `host:port`, `[v6]:port` or a bare IPv6 address into host and port."""
    try:
        return str(ipaddress.IPv6Address(address.strip("[]"))), default_port
    except ValueError:
        host, colon, port = address.rpartition(":")
    if not colon:
        host, port = address, str(default_port)
    host = host.removeprefix("[").removesuffix("]")
    if not host or parse_integer_in_range(port, 1, 65535) is None:
        raise InvalidArgument(
            f"invalid {_ADDRESS_NAMES[field]} address {address!r}: "
            "it must be host or host:port",
            field=field,
        )
    return host, int(port)


def joining_address(manager: str) -> tuple[str, int]:
    """Return the join host and port for a manager's gRPC address: the gRPC port plus one."""
    host, port = split_address(manager, DEFAULT_MANAGER_PORT)
    return host, port + 1
