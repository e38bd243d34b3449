"""HTTP requests to one registry: fallback between endpoints, authentication, rate limits.

A registry may have several endpoints (mirrors, or HTTPS and plain HTTP). The first one that
responds is used. A rate-limited request waits for up to a minute. An error response raises
`RegistryError`; if no endpoint is reachable, `Unavailable`.
"""

import asyncio
import itertools
import socket
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from http import HTTPStatus
from typing import Any

import aiohttp
import msgspec
import structlog
from yarl import URL

from agent.images.registry import tokens
from agent.images.registry.content_encoding import GZIP
from agent.images.registry.endpoints import (
    HOLDER_HEADER,
    Endpoint,
    RegistrySettings,
    tls_context,
)
from agent.images.registry.errors import RegistryError, unreachable
from shoal import __version__
from shoal.common.linux.keep_alive import enable_keep_alive
from shoal.common.outbound import http_client
from shoal.common.outbound.retry_after import retry_after_seconds
from shoal.model.errors import FailedPrecondition, Unavailable
from shoal.model.formats.registry_auth import RegistryAuth

_log = structlog.get_logger(__name__)

MAX_WAIT = 60.0
_READ_WAITS, _WRITE_WAITS = (1.0, 3.0), (1.0, 2.0, 4.0, 8.0, 16.0)
"""Delays after a 429 without `Retry-After`: pull quotas last hours, push throttling seconds."""
_TIMEOUT = aiohttp.ClientTimeout(total=None, connect=30, sock_connect=30, sock_read=600)
"""A pull-through cache sends nothing until it has fetched the whole layer."""
_PEER_TIMEOUT = aiohttp.ClientTimeout(total=None, connect=3, sock_connect=3, sock_read=15)
"""`sock_read` is long because some registries copy a large layer before they respond. TCP
keep-alive detects a dead connection earlier.
"""
_ERROR_BODY_LIMIT = 1 << 20
_RATE_LIMITED = (HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE)
_HEADERS = {"User-Agent": f"shoal/{__version__}", "Accept-Encoding": "identity"}


OnWait = Callable[[float], None]
"""Called with the delay in seconds just before waiting out a rate limit."""

FindAuth = Callable[[], Awaitable[RegistryAuth | None]]


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """One request.

    Attributes:
        path: relative to the endpoint's URL, or an absolute URL that the registry returned.
        body: returns the body; called again if the request has to be repeated.
        is_spread: load-balance this request, round-robin, across the nodes that have the image.
        finds_image: a node that responds has the image, and is asked first from then on.
        accepts_gzip: a node may compress the response; see `content_encoding`.
    """

    method: str = "GET"
    path: str | URL
    headers: Mapping[str, str] = {}
    body: Callable[[], Any] | None = None
    is_spread: bool = False
    finds_image: bool = False
    accepts_gzip: bool = False


class Connection:
    """A client of one registry for one user.

    Args:
        scope: the token scope, e.g. `repository:library/x:pull`; empty for a login.
        find_auth: returns credentials when the registry requires them and `auth` is None. They
            may be short-lived, so it is called for each challenge.

    Attributes:
        refresh_token: the identity token that a login returned, if any.
    """

    def __init__(
        self,
        session: aiohttp.ClientSession,
        endpoints: Sequence[Endpoint],
        settings: RegistrySettings,
        auth: RegistryAuth | None = None,
        scope: str = "",
        on_wait: OnWait = lambda _: None,
        find_auth: FindAuth | None = None,
    ) -> None:
        self._session = session
        self._endpoints = list(endpoints)
        self._settings = settings
        self._auth = auth
        self._scope = scope
        self._on_wait = on_wait
        self._find_auth = find_auth
        self._is_pull = {part.rpartition(":")[2] for part in scope.split()} == {"pull"}
        self._tls: dict[Endpoint, ssl.SSLContext] = {}
        self._authorization: dict[Endpoint, str] = {}
        self._answered: set[Endpoint] = set()
        self._accepting: set[Endpoint] = set()  # they have issued a token, or taken the login
        self._turns = itertools.count()
        self.refresh_token = ""

    @property
    def is_authorized(self) -> bool:
        """Whether an endpoint has asked for credentials, and got them."""
        return bool(self._authorization)

    @asynccontextmanager
    async def ask(self, request: Request) -> AsyncIterator[aiohttp.ClientResponse]:
        """Send a request and yield its successful response.

        Raises:
            RegistryError: the registry refuses the request.
            Unavailable: no endpoint answers, or the connection breaks before the body ends.
        """
        endpoint, response = await self._ask_endpoints(request)
        try:
            yield response
        except (aiohttp.ClientError, TimeoutError) as error:
            if self._has_fallback(endpoint):
                self._drop(endpoint, str(error))
            raise unreachable(response.url.authority, _reason(error)) from error
        finally:
            response.release()

    async def retrying[T](self, operation: Callable[[], Awaitable[T]]) -> T:
        """Run an idempotent operation, retrying after a 5xx or a broken connection.

        A failure to connect is not retried, and neither are requests to cluster nodes.
        """
        for delay in self._settings.retry_delays:
            try:
                return await operation()
            except (RegistryError, Unavailable) as error:
                if not _is_worth_retry(error) or self._endpoints[-1].peer_tls is not None:
                    raise
                _log.info("registry request is retried", reason=str(error), seconds=delay)
                await asyncio.sleep(delay)
        return await operation()

    def with_scope(self, scope: str) -> Connection:
        """Return a connection whose tokens also cover another scope."""
        return Connection(
            self._session,
            self._endpoints,
            self._settings,
            self._auth,
            f"{self._scope} {scope}",
            self._on_wait,
            self._find_auth,
        )

    def ask_elsewhere(
        self, request: Request
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        """Send a request to another server, without credentials."""
        endpoint = Endpoint(url=URL(request.path).origin())
        return Connection(self._session, (endpoint,), self._settings).ask(request)

    async def _ask_endpoints(self, request: Request) -> tuple[Endpoint, aiohttp.ClientResponse]:
        """Ask the node whose turn it is, if the request is spread; else all in order."""
        hosts = [peer for peer in self._endpoints if peer.takes_turns]
        if request.is_spread and hosts and (turn := next(self._turns) % len(hosts)):
            try:
                return hosts[turn], await self._ask_authorized(hosts[turn], request)
            except (RegistryError, Unavailable) as error:
                if len(self._endpoints) > 1:
                    self._drop(hosts[turn], str(error))
        endpoint, response = await self._ask_in_order(request)
        if request.finds_image and endpoint.peer_tls is not None:
            # A node before it still waits for the image, and refuses layers only slowly.
            self._endpoints.sort(key=lambda each: each != endpoint)
        return endpoint, response

    async def _ask_in_order(self, request: Request) -> tuple[Endpoint, aiohttp.ClientResponse]:
        """Try the endpoints in order. Any error from a mirror falls back to the next."""
        while True:
            for endpoint in tuple(self._endpoints):
                try:
                    return endpoint, await self._ask_with_any_login(endpoint, request)
                except Unavailable as error:
                    if not self._has_fallback(endpoint):
                        raise
                    self._drop(endpoint, str(error))
                except RegistryError as error:
                    if not endpoint.is_mirror or endpoint == self._endpoints[-1]:
                        raise
                    _log.info("mirror refused", url=str(endpoint.url), reason=error.text)

    def drop_peers(self) -> bool:
        """Stop using cluster nodes; False if none are in use or there is no registry."""
        registries = [endpoint for endpoint in self._endpoints if endpoint.peer_tls is None]
        if not registries or registries == self._endpoints:
            return False
        self._endpoints = registries
        return True

    def _has_fallback(self, endpoint: Endpoint) -> bool:
        """Whether to try the next endpoint. Never falls back to HTTP once HTTPS has worked."""
        if endpoint == self._endpoints[-1]:
            return False
        return endpoint.is_mirror or endpoint not in self._answered

    def _drop(self, endpoint: Endpoint, reason: str) -> None:
        if endpoint in self._endpoints:  # a concurrent request may have dropped it
            self._endpoints.remove(endpoint)
        if endpoint.is_mirror:
            _log.warning("mirror failed", url=str(endpoint.url), reason=reason)

    async def _ask_with_any_login(
        self, endpoint: Endpoint, request: Request
    ) -> aiohttp.ClientResponse:
        """Send a request. If a pull's login is refused, try `find_auth`, and then no login.

        A stored login may have expired. If none is accepted, the error is the first refusal.
        """
        auth, find_auth = self._auth, self._find_auth  # a concurrent request may change them
        try:
            return await self._ask_authorized(endpoint, request)
        except RegistryError as refusal:
            is_registry = not endpoint.is_mirror and endpoint.peer_tls is None
            if not (self._is_pull and is_registry and refusal.denies_access):
                raise
            self._answered.add(endpoint)
            if auth is not None and find_auth is not None:
                try:
                    return await self._ask_as(find_auth, endpoint, request)
                except RegistryError as error:
                    if not error.denies_access:
                        raise
                    refusal.helper_failure = "it has no login that the registry accepts"
                except FailedPrecondition as error:
                    refusal.helper_failure = str(error)
            if auth is not None or find_auth is not None:
                with suppress(RegistryError):  # the image is not public
                    return await self._ask_as(None, endpoint, request)
            raise

    async def _ask_as(
        self, find_auth: FindAuth | None, endpoint: Endpoint, request: Request
    ) -> aiohttp.ClientResponse:
        """Send a request with other credentials, and keep using them if it succeeds."""
        other = Connection(
            self._session,
            [endpoint],
            self._settings,
            None,
            self._scope,
            self._on_wait,
            find_auth,
        )
        other._tls = self._tls
        response = await other._ask_authorized(endpoint, request)
        self._auth, self._find_auth = None, find_auth
        self._authorization[endpoint] = other._authorization.get(endpoint, "")
        instead = "the credential helper" if find_auth else "no login"
        _log.warning("registry refused a login", url=str(endpoint.url), using=instead)
        return response

    async def _ask_authorized(
        self, endpoint: Endpoint, request: Request
    ) -> aiohttp.ClientResponse:
        """Send a request; if the registry asks for credentials, send it again with them."""
        path, base = request.path, str(endpoint.url).rstrip("/")
        url = path if isinstance(path, URL) else URL(base + path, encoded=True)

        async def send(method: str, url: URL, **options: Any) -> aiohttp.ClientResponse:
            return await self._send_with_retries(endpoint, method, url, options)

        async def attempt(authorization: str) -> aiohttp.ClientResponse:
            header = {"Authorization": authorization} if authorization else {}
            headers = {**request.headers, **header}
            if request.accepts_gzip and endpoint.peer_tls is not None:
                headers["Accept-Encoding"] = GZIP
            if endpoint.holder:
                headers[HOLDER_HEADER] = endpoint.holder
            return await send(request.method, url, headers=headers, body=request.body)

        authorization = self._authorization_for(endpoint, url)
        response = await attempt(authorization)
        if response.status == HTTPStatus.FORBIDDEN and endpoint.renew_ticket is not None:
            # During a long pull the ticket may expire, its signer be demoted, or the CA be
            # rotated.
            response.release()
            self._authorization[endpoint] = _bearer(await endpoint.renew_ticket())
            response = await attempt(self._authorization[endpoint])
        elif self._is_challenge(endpoint, response):
            challenges = response.headers.getall("WWW-Authenticate", [])
            auth = await self._auth_for(endpoint)
            token = await tokens.answer_challenge(challenges, auth, self._scope, send)
            if token is not None and token.header != authorization:
                response.release()
                authorization = self._authorization[endpoint] = token.header
                self.refresh_token = token.refresh
                response = await attempt(authorization)
        self._answered.add(endpoint)
        has_succeeded = response.status < HTTPStatus.MULTIPLE_CHOICES
        if authorization.startswith("Bearer") or (authorization and has_succeeded):
            self._accepting.add(endpoint)
        if has_succeeded:
            return response
        # Harbor answers a token that lacks a right with 401, and asks for the password.
        doubts_password = authorization.startswith("Basic") and endpoint not in self._accepting
        raise await _error_of(response, doubts_password=doubts_password)

    async def _auth_for(self, endpoint: Endpoint) -> RegistryAuth | None:
        if endpoint.is_mirror:
            return None
        if self._auth is None and self._find_auth is not None:
            return await self._find_auth()
        return self._auth

    def _authorization_for(self, endpoint: Endpoint, url: URL) -> str:
        """Return the `Authorization` header, or "" for URLs on other servers."""
        if not http_client.is_same_server(url, endpoint.url):
            return ""
        if self._auth is not None and self._auth.registry_token and not endpoint.is_mirror:
            return _bearer(self._auth.registry_token)
        return self._authorization.get(endpoint, _bearer(endpoint.ticket))

    def _is_challenge(self, endpoint: Endpoint, response: aiohttp.ClientResponse) -> bool:
        """Whether the endpoint itself, not a server it redirects to, asks for credentials."""
        if response.status != HTTPStatus.UNAUTHORIZED:
            return False
        has_fixed_token = self._auth is not None and self._auth.registry_token
        return http_client.is_same_server(response.url, endpoint.url) and not has_fixed_token

    async def _send_with_retries(
        self, endpoint: Endpoint, method: str, url: URL, options: Mapping[str, Any]
    ) -> aiohttp.ClientResponse:
        """Send a request; after a rate limit, send it again when `Retry-After` allows it."""
        is_read = method in ("GET", "HEAD")
        total_wait, defaults = 0.0, iter(_READ_WAITS if is_read else _WRITE_WAITS)
        while True:
            response = await self._send(endpoint, method, url, options)
            if response.status not in _RATE_LIMITED:
                return response
            wait = retry_after_seconds(response.headers)
            if wait is None and response.status == HTTPStatus.TOO_MANY_REQUESTS:
                wait = next(defaults, None)
            if wait is None or total_wait + wait > MAX_WAIT:
                return response
            response.release()
            self._on_wait(wait)
            await asyncio.sleep(wait)
            total_wait += max(wait, 1.0)  # so that `Retry-After: 0` cannot loop forever

    async def _send(
        self, endpoint: Endpoint, method: str, url: URL, options: Mapping[str, Any]
    ) -> aiohttp.ClientResponse:
        headers, body = options.get("headers"), options.get("body")
        if endpoint not in self._tls:
            self._tls[endpoint] = await asyncio.to_thread(
                tls_context, endpoint, self._settings.certificates
            )
        try:
            return await http_client.send_request(
                self._session,
                method,
                url,
                headers,
                ssl=self._tls[endpoint],
                use_proxy=endpoint.peer_tls is None,
                # A worker must not redirect a relaying manager to another address.
                follow_redirects=endpoint.peer_tls is None,
                data=body() if body else None,
                timeout=_TIMEOUT if endpoint.peer_tls is None else _PEER_TIMEOUT,
            )
        except (aiohttp.ClientError, TimeoutError, OSError) as error:
            raise unreachable(url.authority, _reason(error)) from error


@asynccontextmanager
async def open_session() -> AsyncIterator[aiohttp.ClientSession]:
    """Open a session for `Connection`, which adds the TLS settings of each endpoint."""
    async with aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(socket_factory=_keep_alive_socket),
        headers=_HEADERS,
        # Harbor treats a client that returns its cookie as a browser, and rejects the push.
        cookie_jar=aiohttp.DummyCookieJar(),
        auto_decompress=False,
        read_bufsize=1 << 20,
    ) as session:
        yield session


def _keep_alive_socket(address: aiohttp.AddrInfoType) -> socket.socket:
    connection = socket.socket(*address[:3])
    enable_keep_alive(connection)
    return connection


def _is_worth_retry(error: RegistryError | Unavailable) -> bool:
    if isinstance(error, RegistryError):
        has_waited = error.status in _RATE_LIMITED and error.retry_after is not None
        return error.is_temporary and not has_waited
    broken = (
        aiohttp.ServerDisconnectedError,
        aiohttp.ClientPayloadError,
        aiohttp.ClientOSError,
    )
    cause = error.__cause__
    is_connect_error = isinstance(cause, aiohttp.ClientConnectorError | aiohttp.ClientSSLError)
    return isinstance(cause, broken) and not is_connect_error


def _bearer(token: str) -> str:
    return f"Bearer {token}" if token else ""


async def _error_of(
    response: aiohttp.ClientResponse, *, doubts_password: bool
) -> RegistryError:
    try:
        body = await http_client.read_small_body(response, _ERROR_BODY_LIMIT)
    except aiohttp.ClientError, TimeoutError:
        body = b""
    finally:
        response.release()
    return RegistryError(
        response.status,
        body,
        retry_after=retry_after_seconds(response.headers),
        is_login_wrong=doubts_password and response.status == HTTPStatus.UNAUTHORIZED,
    )


def _reason(error: Exception) -> str:
    """Return why a request failed, with a configuration hint for TLS errors."""
    reason = http_client.failure_reason(error)
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        server = URL.build(scheme="https", host=error.host, port=error.port)
        file = f"/etc/docker/certs.d/{server.host_port_subcomponent}/ca.crt"
        return f"{reason}: put the certificate of a private authority into {file}"
    if reason == http_client.PLAIN_HTTP:
        return f"{reason}: to allow that, list it in insecure_registries of host.toml"
    return reason
