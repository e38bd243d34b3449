"""TLS contexts and gRPC credentials for an identity, and the identity of a connection's peer.

All connections use mutual TLS, except those of joining hosts. Servers use the current
certificate at each handshake (`CurrentIdentity`), so a renewal needs no restart. Clients are
created with one `Identity` and reconnect when it changes. Authorization is done by `rpc` and by
the listeners of agent and manager.
"""

import asyncio
import os
import ssl
from collections.abc import Iterable, Mapping
from typing import Protocol

import grpc

from shoal.common.linux import libc
from shoal.common.pki.certificates import Peer, peer_of_der, peer_of_pem
from shoal.common.pki.identity import CurrentIdentity, Identity
from shoal.model.errors import Internal, Unauthenticated

_NO_CHECK_TIME = ssl.VerifyFlags(0x200000)  # OpenSSL's X509_V_FLAG_NO_CHECK_TIME


class CallContext(Protocol):
    """The part of gRPC's ServicerContext that is needed here."""

    def auth_context(self) -> Mapping[str, Iterable[bytes]]: ...


class Credentials(Protocol):
    """A certificate with its key, and the roots for verifying the peer's certificate."""

    @property
    def key_pem(self) -> bytes: ...

    @property
    def certificate_pem(self) -> bytes: ...

    @property
    def roots_pem(self) -> bytes: ...


def grpc_server_credentials(current: CurrentIdentity) -> grpc.ServerCredentials:
    """Return gRPC server credentials for mutual TLS that pick up renewals."""
    identity = current.get()
    given = identity

    def latest() -> grpc.ServerCertificateConfiguration | None:
        """Return the new configuration, None if unchanged; gRPC calls this in a thread."""
        nonlocal given
        newest = current.get()
        if newest is given:
            return None
        given = newest
        return _configuration(newest)

    return grpc.dynamic_ssl_server_credentials(
        _configuration(identity),
        latest,  # type: ignore[arg-type]  # None is allowed, says gRPC's documentation
        require_client_authentication=True,
    )


def _configuration(identity: Identity) -> grpc.ServerCertificateConfiguration:
    pair = (identity.key_pem, identity.certificate_pem)
    return grpc.ssl_server_certificate_configuration([pair], identity.roots_pem)


def grpc_channel_credentials(identity: Identity) -> grpc.ChannelCredentials:
    """Return credentials for a client; `rpc.channel` sets the server name to check."""
    return grpc.ssl_channel_credentials(
        root_certificates=identity.roots_pem,
        private_key=identity.key_pem,
        certificate_chain=identity.certificate_pem,
    )


def server_context(current: CurrentIdentity) -> ssl.SSLContext:
    """Return a context for HTTPS servers that require a client certificate."""
    return _context_following(current, ssl.CERT_REQUIRED)


def joining_context(current: CurrentIdentity) -> ssl.SSLContext:
    """Return a context for the join server, whose clients have no certificate."""
    return _context_following(current, ssl.CERT_NONE)


def client_context(identity: Identity) -> ssl.SSLContext:
    """Return a context for HTTPS clients with this node's certificate.

    Pass `server_hostname` with each request: a node ID, or `certificates.cluster_role_name`.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.load_verify_locations(cadata=identity.roots_pem.decode())
    _load_pair(context, identity)
    return context


def anonymous_client_context(roots_pem: bytes) -> ssl.SSLContext:
    """Return a context for a joining host: it has the root, but no certificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.load_verify_locations(cadata=roots_pem.decode())
    return context


def clock_reading_context(roots_pem: bytes) -> ssl.SSLContext:
    """Return an anonymous context that ignores dates. Use it only to compare clocks."""
    context = anonymous_client_context(roots_pem)
    context.verify_flags |= _NO_CHECK_TIME
    return context


def peer_of_call(context: CallContext) -> Peer:
    """Return the node that made a gRPC call; Unauthenticated if it sent no node certificate."""
    certificates = list(context.auth_context().get("x509_pem_cert", ()))
    if not certificates:
        raise Unauthenticated("the call came without a client certificate")
    return peer_of_pem(certificates[0])


def peer_of_transport(transport: asyncio.BaseTransport | None) -> Peer:
    """Return the node at the other end of an aiohttp request's transport."""
    connection = transport.get_extra_info("ssl_object") if transport is not None else None
    der = connection.getpeercert(binary_form=True) if connection is not None else None
    if not der:
        raise Unauthenticated("the request came without a client certificate")
    return peer_of_der(der)


def _context_following(current: CurrentIdentity, mode: ssl.VerifyMode) -> ssl.SSLContext:
    """Return a context that uses the current identity for each handshake.

    OpenSSL calls the SNI callback for every handshake, with or without a server name, and takes
    certificate and trusted roots from the context that the callback sets.
    """
    identity = current.get()
    made = (identity, server_context_of(identity, mode))

    def choose(
        connection: ssl.SSLObject | ssl.SSLSocket, _name: str, _context: ssl.SSLContext
    ) -> None:
        nonlocal made
        newest = current.get()
        if newest is not made[0]:
            made = (newest, server_context_of(newest, mode))
        connection.context = made[1]

    outer = server_context_of(identity, mode)
    outer.sni_callback = choose
    return outer


def server_context_of(identity: Credentials, mode: ssl.VerifyMode) -> ssl.SSLContext:
    """Return a server context for fixed credentials; Internal if OpenSSL rejects them."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.verify_mode = mode
    context.num_tickets = 0  # a resumed session would skip certificate verification
    context.options |= ssl.OP_NO_TICKET
    context.load_verify_locations(cadata=identity.roots_pem.decode())
    _load_pair(context, identity)
    return context


def _load_pair(context: ssl.SSLContext, identity: Credentials) -> None:
    """Load certificate and key via an anonymous in-memory file: Python only loads files."""
    descriptor = libc.memfd_create("node-identity")
    try:
        os.write(descriptor, identity.key_pem + b"\n" + identity.certificate_pem)
        context.load_cert_chain(f"/proc/self/fd/{descriptor}")
    except OSError as error:  # includes ssl.SSLError
        raise Internal(f"the certificate of {identity!r} cannot be used: {error}") from error
    finally:
        os.close(descriptor)
