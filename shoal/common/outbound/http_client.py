"""HTTP requests to servers outside the cluster, such as registries, with the system's CAs.

aiohttp creates its default TLS context when it is imported. Here that happens without the
system's certificates (`shoal.common.pki.system_certificates`), so the default context trusts
nobody. Each session therefore loads the certificates for itself and frees them at its end.
"""

import asyncio
import os
import ssl
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
from yarl import URL

from shoal.common.outbound.proxies import proxy_for
from shoal.common.outbound.sandbox_uplink import uplink_refusal
from shoal.model.errors import InvalidArgument, ResourceExhausted

_REDIRECTS = (301, 302, 303, 307, 308)
_MAX_REDIRECTS = 10

PLAIN_HTTP = "http: server gave HTTP response to HTTPS client"


def public_tls_context(
    authorities: str | None = None, *, extra_roots: str = ""
) -> ssl.SSLContext:
    """Create a TLS context that trusts the system's CAs, or those in the file `authorities`.

    Use it for every connection to a server outside the cluster. By default, Python rejects
    certificates that lack some extensions; many private CAs leave them out, and other programs
    accept that.
    """
    trust = ssl.create_default_context(cafile=authorities)  # noqa: TID251 - the only place
    trust.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if extra_roots:
        # Text between the blocks may be in any language, but `cadata` must be ASCII.
        trust.load_verify_locations(cadata=extra_roots.encode("ascii", "ignore").decode())
    return trust


@asynccontextmanager
async def http_session(
    timeout: aiohttp.ClientTimeout,
    headers: Mapping[str, str] | None = None,
    *,
    auto_decompress: bool = True,
    extra_roots: str = "",
) -> AsyncIterator[aiohttp.ClientSession]:
    """Open a session for a few requests; it also trusts the CAs in the PEM `extra_roots`."""
    trust = await asyncio.to_thread(public_tls_context, extra_roots=extra_roots)
    async with aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(ssl=trust),
        timeout=timeout,
        headers=headers,
        auto_decompress=auto_decompress,
    ) as session:
        yield session


async def send_request(
    session: aiohttp.ClientSession,
    method: str,
    url: URL,
    headers: Mapping[str, str] | None = None,
    *,
    use_proxy: bool = True,
    follow_redirects: bool = True,
    **options: Any,
) -> aiohttp.ClientResponse:
    """Send one request, using the environment's proxy; the caller releases it.

    Credentials are not sent to another server after a redirect.
    """
    request_headers = dict(headers or {})
    for _ in range(_MAX_REDIRECTS):
        proxy = proxy_for(url, os.environ) if use_proxy else None
        if why := await uplink_refusal(url.host or ""):
            raise aiohttp.ClientConnectionError(why)
        answer = await session.request(
            method,
            url,
            headers=request_headers,
            allow_redirects=False,
            proxy=proxy.url if proxy is not None else None,
            proxy_headers=proxy.headers if proxy is not None else None,
            **options,
        )
        location = answer.headers.get("Location", "")
        if answer.status not in _REDIRECTS or not location or not follow_redirects:
            return answer
        answer.release()
        # Do not re-encode the URL: that would break a signature in its query.
        next_url = url.join(URL(location, encoded=location.isascii() and " " not in location))
        if not is_same_server(next_url, url):
            request_headers.pop("Authorization", None)
        url = next_url
    raise InvalidArgument(f"{url}: too many redirects")


def is_same_server(one: URL, other: URL) -> bool:
    """Whether two URLs point to the same server, ignoring an explicit default port."""
    return (one.scheme, one.host, one.port) == (other.scheme, other.host, other.port)


async def read_small_body(answer: aiohttp.ClientResponse, limit: int) -> bytes:
    """Return the whole body of a response; ResourceExhausted if it exceeds `limit` bytes."""
    found = bytearray()
    async for chunk in answer.content.iter_any():
        found += chunk
        if len(found) > limit:
            raise ResourceExhausted(
                f"the response from {answer.url} has more than {limit} bytes"
            )
    return bytes(found)


def failure_reason(error: Exception) -> str:
    """Describe a connection failure in Go's wording, which users search for."""
    match error:
        case TimeoutError():
            return "it did not respond in time"
        case aiohttp.ClientConnectorCertificateError():
            return f"x509: {error.certificate_error}"
        case aiohttp.ClientConnectorSSLError() if "WRONG_VERSION" in str(error):
            return PLAIN_HTTP
        case aiohttp.ClientConnectorDNSError():
            return f"dial tcp: lookup {error.host}: {error.strerror or 'no such host'}"
        case aiohttp.ClientConnectorError(os_error=OSError(errno=int(number))) if number:
            reason = os.strerror(number).lower()
            return f"dial tcp {error.host}:{error.port}: connect: {reason}"
        case _:
            return str(error) or type(error).__name__
