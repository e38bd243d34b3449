"""Connections to a host's API on TCP, which always takes a client certificate."""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import aiohttp
from yarl import URL

from shoal.cli.client.endpoint import TlsEndpoint
from shoal.cli.client.relay import Dial, RemoteConnection
from shoal.common.outbound.http_client import failure_reason, public_tls_context
from shoal.common.pki.tls_stream import TlsStream
from shoal.model.errors import InvalidArgument, Unavailable

_CONNECT_SECONDS = 30


async def tls_dialer(endpoint: TlsEndpoint) -> Dial:
    """Check that both sides accept each other's certificate, and return how to connect."""
    context = _context(endpoint)
    # With TLS 1.3 a client learns that it is refused only when it reads.
    ping = URL.build(scheme="https", host=endpoint.host, port=endpoint.port, path="/_ping")
    try:
        async with (
            asyncio.timeout(_CONNECT_SECONDS),
            aiohttp.ClientSession() as session,
            session.get(ping, ssl=context, allow_redirects=False),
        ):
            return partial(_dial, endpoint, context)
    except (aiohttp.ClientError, OSError) as error:
        raise Unavailable(
            f"cannot connect to {endpoint.url} with the certificates in"
            f" {endpoint.certificates}: {failure_reason(error)}"
        ) from error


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
async def _dial(
    endpoint: TlsEndpoint, context: ssl.SSLContext
) -> AsyncIterator[RemoteConnection]:
    async with asyncio.timeout(_CONNECT_SECONDS):
        reader, writer = await asyncio.open_connection(endpoint.host, endpoint.port)
    with contextlib.closing(writer):
        stream = TlsStream(context, reader, writer, endpoint.host)
        async with asyncio.timeout(_CONNECT_SECONDS):
            await stream.handshake()
        yield RemoteConnection(stream.read, stream.write, writer.write_eof)
