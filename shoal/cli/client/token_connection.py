"""Connects with `SHOAL_TOKEN` or a login to the first of its managers that accepts it."""

import asyncio
import ssl
import sys
from datetime import timedelta
from functools import partial
from pathlib import Path

from shoal.cli.client.endpoint import TokenEndpoint
from shoal.cli.client.relay import Dial
from shoal.cli.client.tls import connection_failure, dial_tls
from shoal.common.clock import SystemClock
from shoal.common.engine_http.client import Client
from shoal.common.engine_http.client_request import Request
from shoal.common.error_text import printable
from shoal.model.api.routes.shoal_routes import APP_LIST
from shoal.model.errors import ClusterError, InvalidArgument, Unauthenticated, Unavailable

_ANSWER_SECONDS = 30
_HEAD_START_SECONDS = 2
"""How long a manager may be silent before the next one is tried too."""
_WARNING_TIME = timedelta(days=14)


async def token_dialer(endpoint: TokenEndpoint, directory: Path) -> Dial:
    """Return a dial function for a manager with a quorum, or else for one that responds."""
    _check_expiry(endpoint)
    context = _context(endpoint, directory)
    search = _Search(context)
    found = await search.first_of(endpoint.addresses) or search.without_quorum
    if found is None:
        raise _no_manager(endpoint, search)
    for failure in search.failures:
        print(f"warning: {failure}; using {printable(found[0])}", file=sys.stderr)
    return partial(dial_tls, *found, context)


class _Search:
    """One search for a manager, and what it learned about the others."""

    def __init__(self, context: ssl.SSLContext) -> None:
        self._context = context
        self._found: tuple[str, int] | None = None
        self.without_quorum: tuple[str, int] | None = None
        self.failures: list[str] = []
        self.is_rejected = False

    async def first_of(self, addresses: tuple[tuple[str, int], ...]) -> tuple[str, int] | None:
        waiting, running = list(addresses), set[asyncio.Task[None]]()
        async with asyncio.TaskGroup() as group:
            while self._found is None and (waiting or running):
                if waiting:
                    running.add(group.create_task(self._try(*waiting.pop(0))))
                _, running = await asyncio.wait(
                    running, timeout=_HEAD_START_SECONDS, return_when=asyncio.FIRST_COMPLETED
                )
            for task in running:
                task.cancel()
        return self._found

    async def _try(self, host: str, port: int) -> None:
        connect = partial(asyncio.open_connection, host, port, ssl=self._context)
        request = Request("GET", APP_LIST.path())  # it needs a quorum
        try:
            async with (
                asyncio.timeout(_ANSWER_SECONDS),
                Client("the manager", connect).send(request) as response,
            ):
                if not response.is_error:
                    self._found = self._found or (host, port)
                    return
                error = await response.error()
            self.is_rejected |= isinstance(error, Unauthenticated)
            if isinstance(error, Unavailable):
                self.without_quorum = self.without_quorum or (host, port)
            reason = str(error)
        except (ClusterError, OSError, ValueError) as failure:  # ValueError: an invalid domain
            reason = connection_failure(failure)
        self.failures.append(printable(f"{host} port {port}: {reason}"))


def _subject(endpoint: TokenEndpoint) -> str:
    return endpoint.source.subject.format(name=printable(endpoint.token.name))


def _check_expiry(endpoint: TokenEndpoint) -> None:
    token, advice = endpoint.token, endpoint.source.if_invalid
    if token.expires is None:
        return
    subject, now = _subject(endpoint), SystemClock().now()
    when = f"{token.expires:%Y-%m-%d %H:%M} UTC"
    if token.expires <= now:
        raise Unauthenticated(f"{subject} expired on {when}: {advice}")
    if token.expires <= now + _WARNING_TIME:
        print(f"warning: {subject} expires on {when}: {advice}", file=sys.stderr)


def _context(endpoint: TokenEndpoint, directory: Path) -> ssl.SSLContext:
    """Trust only the token's CA. Python loads keys only from files; `directory` is private."""
    context, file = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), directory / "token.pem"
    token = endpoint.token
    try:
        context.load_verify_locations(cadata=token.ca)
        file.write_text(f"{token.key}\n{token.certificate}")
        context.load_cert_chain(file)
    except (OSError, ValueError, TypeError) as error:
        raise InvalidArgument(
            f"cannot load the certificate in {endpoint.source.place}: {error}"
        ) from error
    finally:
        file.unlink(missing_ok=True)
    return context


def _no_manager(endpoint: TokenEndpoint, search: _Search) -> ClusterError:
    subject = _subject(endpoint)
    if search.is_rejected:
        return Unauthenticated(f"{subject} was revoked: {endpoint.source.if_invalid}")
    remedy = (
        "It may have been revoked, so ask an admin: managers close this port when the last user"
        " or token is revoked and the dashboard is off. Otherwise, check that the port is open"
        f" in the firewall. If managers have other addresses now, {endpoint.source.if_moved}."
    )
    problem = f"no manager is available for {subject}:"
    return Unavailable("\n  ".join([problem, *search.failures, remedy]))
