"""Connects to a host's API over TCP, which always requires a client certificate."""

import asyncio
import contextlib
import os
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

from shoal.cli.client.certificate_dates import why_client_is_outdated, why_server_is_outdated
from shoal.cli.client.endpoint import TlsEndpoint
from shoal.cli.client.relay import Dial, RemoteConnection
from shoal.common.engine_http.client import Client
from shoal.common.engine_http.client_request import Request
from shoal.common.outbound.http_client import PLAIN_HTTP, failure_reason, public_tls_context
from shoal.common.pki.tls_stream import TlsStream
from shoal.model.errors import InvalidArgument, Unavailable

_CONNECT_SECONDS = 30


async def tls_dialer(endpoint: TlsEndpoint) -> Dial:
    """Verify mutual TLS with the host, and return a dial function."""
    context = _context(endpoint)
    connect = partial(asyncio.open_connection, endpoint.host, endpoint.port, ssl=context)
    try:
        # With TLS 1.3, a client only detects rejection when it reads.
        async with asyncio.timeout(_CONNECT_SECONDS):
            await Client("the host", connect).fetch(Request("GET", "/_ping"))
    except (Unavailable, OSError, ValueError) as error:  # ValueError: an invalid domain
        reason = connection_failure(error)
        if outdated := why_client_is_outdated(endpoint.certificates / "cert.pem"):
            reason = f"{outdated}. The connection's error was: {reason}"
        raise Unavailable(
            f"cannot connect to {endpoint.url} with the certificates in"
            f" {endpoint.certificates}: {reason}"
        ) from error
    return partial(dial_tls, endpoint.host, endpoint.port, context)


def connection_failure(error: Exception) -> str:
    """Describe the error in the words of the docker CLI."""
    match error:
        case ssl.SSLCertVerificationError():
            return f"x509: {why_server_is_outdated(error) or error}"
        case ssl.SSLError() if "ALERT_CERTIFICATE_EXPIRED" in str(error):
            return "the client certificate has expired, by the server's clock"
        case ssl.SSLError():
            return PLAIN_HTTP if "WRONG_VERSION" in str(error) else str(error)
        case OSError(errno=int(number)) if number > 0:  # negative for a failed DNS lookup
            return f"connect: {os.strerror(number).lower()}"
        case _:
            return failure_reason(error)


def _context(endpoint: TlsEndpoint) -> ssl.SSLContext:
    directory = endpoint.certificates
    authority = directory / "ca.pem"
    try:
        context = public_tls_context(str(authority) if authority.exists() else None)
        context.load_cert_chain(directory / "cert.pem", directory / "key.pem")
    except OSError as error:
        raise InvalidArgument(
            f"{endpoint.url} needs ca.pem, cert.pem and key.pem in {directory}, or in"
            f" DOCKER_CERT_PATH: {error.strerror}"
        ) from error
    if endpoint.skip_verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


@asynccontextmanager
async def dial_tls(
    host: str, port: int, context: ssl.SSLContext
) -> AsyncIterator[RemoteConnection]:
    async with asyncio.timeout(_CONNECT_SECONDS):
        reader, writer = await asyncio.open_connection(host, port)
    with contextlib.closing(writer):
        stream = TlsStream(context, reader, writer, host)
        async with asyncio.timeout(_CONNECT_SECONDS):
            await stream.handshake()
        yield RemoteConnection(stream.read, stream.write, writer.write_eof)
