"""Joins a cluster: fetch and verify the root certificate, then request a node certificate.

The first connection is unverified and transfers only the root, whose digest must match the join
token. The second sends the token, and requires a manager certificate signed by that root. A
node whose certificate expired while it was offline gets a new one the same way
(`renew_expired`). A host outside a cluster's mesh first gets a mesh address
(`request_membership`). The agent calls these functions and handles retries.
"""

import asyncio
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from msgspec import Struct

from shoal.common.cluster.join_token import JoinToken, parse_token, root_digest
from shoal.common.cluster.join_wire import (
    CERTIFICATES_PATH,
    CLOCK_PATH,
    MAX_ANSWER_BYTES,
    MAX_TOPOLOGY_BYTES,
    MESH_MEMBERS_PATH,
    RENEWALS_PATH,
    ROOTS_PATH,
    CertificateAnswer,
    CertificateRequest,
    ClockAnswer,
    ClockRequest,
    MemberAnswer,
    MemberRequest,
    RenewalRequest,
    Roots,
    decode_error,
    joining_address,
    signed_part,
    split_address,
)
from shoal.common.engine_http.client import Client, Streams
from shoal.common.engine_http.client_request import Request
from shoal.common.host.swarm_ports import BESIDE_SWARM, USUAL
from shoal.common.pki.certificates import (
    Role,
    load_chain,
    load_key,
    new_csr_pem,
    role_name,
    to_pem,
)
from shoal.common.pki.identity import Identity, identity_of
from shoal.common.pki.tls import anonymous_client_context, clock_reading_context
from shoal.model.api.mesh import MeshCandidate
from shoal.model.errors import (
    ClusterError,
    FailedPrecondition,
    Internal,
    InvalidArgument,
    Unauthenticated,
    Unavailable,
)
from shoal.model.formats.addresses import host_and_port
from shoal.model.problems.wrong_clocks import ClockSkew

CALL_SECONDS = 10.0
CONNECT_SECONDS = 5.0
_MESH_HINT = (
    ". If `shoal cluster create` made the cluster, add this host with `shoal node add`, or run"
    " `shoal cluster join-port open` and then `docker swarm join-token` again"
)


class JoiningHost(Struct, frozen=True, kw_only=True):
    """What a joining host sends the manager; `address` defaults to the connection's source."""

    hostname: str
    address: str = ""
    availability: str = "active"
    is_in_mesh: bool = False


class Contact(Struct, frozen=True, kw_only=True):
    """A manager whose root certificate matches the join token."""

    manager: str
    root: x509.Certificate
    agent_port: int
    mesh_subnet: str


class MeshRequired(FailedPrecondition):
    """The cluster has a mesh, which the host has to enter before it joins."""

    def __init__(self) -> None:
        super().__init__("this cluster has a mesh: add the host with `shoal node add`")


class Joined(Struct, frozen=True, kw_only=True):
    """The node's new identity, not saved yet, and the managers' addresses."""

    identity: Identity
    managers: tuple[str, ...]


async def join(
    manager: str,
    token: str,
    host_info: JoiningHost,
    key_pem: bytes,
    check_port: Callable[[int], None] | None = None,
) -> Joined:
    """Join the cluster of the manager at `manager` (`host[:port]`, its gRPC address).

    Use the same key for every attempt (`certificates.new_key_pem`). If a response was lost, the
    manager recognizes the repeated request by its key and creates no second node.
    `check_port` gets the port of the cluster's agents, and may raise before a node is created.

    Raises:
        InvalidArgument: the token is malformed.
        Unauthenticated: the token or the root's digest is wrong.
        Unavailable, ResourceExhausted: temporary; retry.
        MeshRequired: the host is outside the cluster's mesh.
        ClusterError: any other rejection, with the manager's message.
    """
    parsed = parse_token(token)
    contact = await contact_manager(manager, parsed)
    if contact.mesh_subnet and not host_info.is_in_mesh:
        raise MeshRequired
    if check_port is not None:
        check_port(contact.agent_port)
    return await request_certificate(contact.manager, contact.root, parsed, host_info, key_pem)


async def has_mesh(manager: str, token: str) -> bool:
    """Whether the manager responds, matches the token, and says that its cluster has a mesh."""
    try:
        return bool((await contact_manager(manager, parse_token(token))).mesh_subnet)
    except ClusterError:
        return False


async def request_membership(
    contact: Contact, token: JoinToken, candidate: MeshCandidate
) -> MemberAnswer:
    """Get a mesh address and the mesh's peers in exchange for the token."""
    body = msgspec.json.encode(MemberRequest(token=str(token), candidate=candidate))
    context = anonymous_client_context(to_pem([contact.root]))
    return await _call(contact.manager, "POST", MESH_MEMBERS_PATH, body, context, MemberAnswer)


async def contact_manager(manager: str, token: JoinToken) -> Contact:
    """Verify the manager's root certificate. Port 2378 is first taken as its join port."""
    host, port = split_address(manager, USUAL.port)
    if port != USUAL.join_port:
        return await _fetch_root(manager, token)
    try:
        return await _fetch_root(host_and_port(host, USUAL.port), token)
    except Unavailable, Internal:
        with suppress(Unavailable):
            return await _fetch_root(manager, token)
        raise


async def _fetch_root(manager: str, token: JoinToken) -> Contact:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    answer = await _call(manager, "GET", ROOTS_PATH, b"", context, Roots)
    try:
        roots = load_chain(answer.roots.encode(), what="manager's root certificate")
    except InvalidArgument as error:
        raise Internal(str(error)) from error
    for root in roots:
        if root_digest(root) == token.digest:
            return Contact(
                manager=manager,
                root=root,
                agent_port=answer.agent_port,
                mesh_subnet=answer.mesh_subnet,
            )
    raise Unauthenticated(
        f"remote CA does not match fingerprint. Expected: {token.digest}, "
        f"got {root_digest(roots[0])}"
    )


async def request_certificate(
    manager: str,
    root: x509.Certificate,
    token: JoinToken,
    host_info: JoiningHost,
    key_pem: bytes,
) -> Joined:
    """Send a signing request and the token to a manager verified against `root`."""
    body = CertificateRequest(
        csr=new_csr_pem(key_pem).decode(),
        token=str(token),
        hostname=host_info.hostname,
        address=host_info.address,
        availability=host_info.availability,
    )
    answer = await _call(
        manager,
        "POST",
        CERTIFICATES_PATH,
        msgspec.json.encode(body),
        anonymous_client_context(to_pem([root])),
        CertificateAnswer,
    )
    identity = identity_of(
        key_pem=key_pem,
        certificate_pem=answer.certificate.encode(),
        roots_pem=answer.roots.encode(),
    )
    return Joined(identity=identity, managers=answer.managers)


async def renew_expired(manager: str, identity: Identity) -> Identity:
    """Get a new certificate for the same node and key, if the old one is not valid now.

    Raises:
        NotFound: the node was removed from the cluster.
        PermissionDenied: the node has been issued a newer certificate since.
        Unavailable, Unauthenticated: this manager cannot renew it yet.
    """
    body = RenewalRequest(
        csr=new_csr_pem(identity.key_pem).decode(),
        certificate=identity.certificate_pem.decode(),
    )
    answer = await _call(
        manager,
        "POST",
        RENEWALS_PATH,
        msgspec.json.encode(body),
        anonymous_client_context(identity.roots_pem),
        CertificateAnswer,
    )
    return identity_of(
        key_pem=identity.key_pem,
        certificate_pem=answer.certificate.encode(),
        roots_pem=answer.roots.encode(),
    )


async def ask_time(
    manager: str, identity: Identity, skew: ClockSkew | None, challenge: str
) -> ClockAnswer:
    """Read a manager's clock, and report a known difference with its last `challenge`."""
    request = ClockRequest()
    if skew is not None:
        key = load_key(identity.key_pem)
        request = ClockRequest(
            skew=skew,
            challenge=challenge,
            certificate=identity.certificate_pem.decode(),
            signature=key.sign(signed_part(skew, challenge), ec.ECDSA(hashes.SHA256())),
        )
    body, context = msgspec.json.encode(request), clock_reading_context(identity.roots_pem)
    return await _call(manager, "POST", CLOCK_PATH, body, context, ClockAnswer)


async def _call[Answer](
    manager: str,
    method: str,
    path: str,
    body: bytes,
    context: ssl.SSLContext,
    answer_type: type[Answer],
) -> Answer:
    host, port = joining_address(manager)
    authority = host_and_port(host, port)
    mesh_hint = _MESH_HINT if path == ROOTS_PATH else ""
    limit = MAX_TOPOLOGY_BYTES if path == MESH_MEMBERS_PATH else MAX_ANSWER_BYTES
    try:
        async with asyncio.timeout(CALL_SECONDS):
            client = Client("it", partial(_connect, host, port, context))
            request = Request(method, path, body=body)
            status, content = await client.fetch(request, limit)
    except ssl.SSLCertVerificationError as error:
        raise Unauthenticated(_certificate_error(authority, error)) from error
    except ssl.SSLError as error:
        raise Unavailable(
            f"TLS handshake with the manager at {authority} failed: {error}; it must be the"
            " port after the manager's own (2378 for 2377)"
        ) from error
    except TimeoutError as error:
        raise Unavailable(
            f"Timeout was reached before node joined: no answer from {authority}{mesh_hint}"
        ) from error
    except (Unavailable, OSError, ValueError) as error:  # ValueError: an invalid domain
        hint = f"; beside a Docker Swarm, managers have port {BESIDE_SWARM.port}"
        hint = hint if port == USUAL.join_port else ""
        raise Unavailable(
            f"cannot reach the manager at {authority}: {error}{hint}{mesh_hint}"
        ) from error
    if status != 200:
        raise decode_error(status, content)
    try:
        return msgspec.json.decode(content, type=answer_type)
    except msgspec.MsgspecError as error:
        raise Internal(
            f"the manager at {authority} sent a response in an unknown format"
        ) from error


async def _connect(host: str, port: int, context: ssl.SSLContext) -> Streams:
    name = role_name(Role.MANAGER)
    async with asyncio.timeout(CONNECT_SECONDS):
        return await asyncio.open_connection(host, port, ssl=context, server_hostname=name)


def _certificate_error(authority: str, error: Exception) -> str:
    reason = error.verify_message if isinstance(error, ssl.SSLCertVerificationError) else error
    return (
        f"the manager at {authority} cannot prove that it belongs to the cluster: {reason}."
        " Check both hosts' clocks, and that no other host has that address"
    )
