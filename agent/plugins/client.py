"""Calls a plugin: JSON over HTTP POST, with one connection per call.

Nothing that a plugin sends is trusted: responses are limited in time and size, and redirects
are not followed.
"""

import asyncio
import os
import ssl
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from pathlib import Path, PurePosixPath

import aiohttp
import msgspec

from agent.task_delays import cancelled_at_stop
from shoal.common.clock import monotonic
from shoal.common.engine_http import body
from shoal.common.outbound.http_client import (
    failure_reason,
    public_tls_context,
    read_small_body,
)
from shoal.model.errors import ClusterError, InvalidArgument, ResourceExhausted, Unavailable

LONG_SECONDS, SHORT_SECONDS = 120.0, 60.0
"""Docker's timeouts: for Create and Mount, and for the other calls."""
_RETRY_SECONDS = 30.0
_MEDIA_TYPE = "application/vnd.docker.plugins.v1.2+json"
_SMALL_ANSWER_BYTES, _MAX_ANSWER_BYTES = 1 << 14, 4 << 20
_MAX_ERROR_LENGTH = 500


class Unreachable(Unavailable):
    """The plugin did not receive the request."""


class Unanswered(Unavailable):
    """The plugin did not respond, but may have executed the request."""


class Refused(ClusterError):
    """The plugin responded with an error."""


class InvalidAnswer(Refused):
    """The plugin's response violates the protocol or is incorrect."""


class Answer(msgspec.Struct, frozen=True, rename="pascal"):
    """The fields common to all plugin responses."""

    err: str = ""


class TlsFiles(msgspec.Struct, frozen=True, rename="pascal"):
    """`TLSConfig` of a plugin's `.json` file."""

    insecure_skip_verify: bool = False
    ca_file: str = msgspec.field(name="CAFile", default="")
    cert_file: str = ""
    key_file: str = ""


class Plugin(msgspec.Struct, frozen=True, kw_only=True):
    """How to reach a plugin, and where its files are on the host.

    Attributes:
        socket: path of its unix socket; if empty, `url` says where it listens.
        fifos: the host's directory for its log streams.
        root: the host path of a managed plugin's root file system.
        propagated: its propagated mount's path, inside the plugin and on the host.
        timeout: an upper limit for call timeouts, in seconds; 0 for none.
    """

    name: str
    fifos: Path
    socket: str = ""
    url: str = "http://plugin"
    tls: TlsFiles | None = None
    root: Path | None = None
    propagated: tuple[str, Path] | None = None
    timeout: int = 0

    def locate(self, path: str) -> tuple[Path, str]:
        """Map a path in the plugin to a confining host directory and a path relative to it."""
        given = PurePosixPath(os.path.normpath("/" + path.lstrip("/")))
        if self.propagated is not None and given.is_relative_to(self.propagated[0]):
            return self.propagated[1], str(given.relative_to(self.propagated[0]))
        return self.root or Path("/"), str(given.relative_to("/"))

    def host_path(self, path: str) -> str:
        return str(Path(*self.locate(path))) if path else ""

    async def call[A: Answer](
        self, method: str, request: object, model: type[A], seconds: float = SHORT_SECONDS
    ) -> A:
        """Call a method once; raises `Unreachable`, `Unanswered` or `Refused`."""
        what, limit = f"plugin {self.name}: {method}", min(seconds, self.timeout or seconds)
        try:
            with cancelled_at_stop():
                async with asyncio.timeout(limit):
                    status, content = await self._post(method, request)
        except TimeoutError as error:
            raise Unanswered(f"{what}: no response within {limit:g} s") from error
        except ResourceExhausted as error:
            raise InvalidAnswer(f"{what}: the response is larger than 4 MiB") from error
        except aiohttp.ClientConnectorError as error:
            raise self._unreachable(error) from error
        except aiohttp.ClientError as error:
            raise Unanswered(f"{what}: the connection closed without a response") from error
        except OSError as error:
            raise self._unreachable(error) from error
        if len(content) <= _SMALL_ANSWER_BYTES:  # busy threads must not make a plugin seem slow
            return _parse(what, status, content, model)
        return await asyncio.to_thread(_parse, what, status, content, model)

    def _unreachable(self, error: OSError) -> Unreachable:
        reason = os.strerror(error.errno or 0).lower() if self.socket else failure_reason(error)
        where = self.socket or self.url
        return Unreachable(f"plugin {self.name} cannot be reached at {where}: {reason}")

    async def _post(self, method: str, request: object) -> tuple[int, bytes]:
        with ExitStack() as stack:
            async with (
                aiohttp.ClientSession(
                    connector=await self._connector(stack), auto_decompress=False
                ) as session,
                session.post(
                    f"{self.url}/{method}",
                    data=msgspec.json.encode(request),
                    headers={"Accept": _MEDIA_TYPE, "Content-Type": _MEDIA_TYPE},
                    skip_auto_headers=("Accept-Encoding",),
                    allow_redirects=False,
                ) as answer,
            ):
                return answer.status, await read_small_body(answer, _MAX_ANSWER_BYTES)

    async def _connector(self, stack: ExitStack) -> aiohttp.BaseConnector:
        if not self.socket:
            return aiohttp.TCPConnector(ssl=await asyncio.to_thread(_tls_context, self.tls))
        # Connect through a descriptor: the path may be too long for a socket address, and a
        # managed plugin could replace it with a symlink to a host socket.
        held = os.open(self.socket, os.O_PATH | (os.O_NOFOLLOW if self.root else 0))
        stack.callback(os.close, held)
        return aiohttp.UnixConnector(f"/proc/self/fd/{held}")


async def with_retries[T](
    attempt: Callable[[], Awaitable[T]], retried: type[ClusterError] = Unavailable
) -> T:
    """Retry after 1, 2, 4 and 8 seconds, for at most 30 s, as Docker does."""
    pause = 1.0
    end = monotonic() + _RETRY_SECONDS
    while True:
        try:
            return await attempt()
        except retried:
            if monotonic() + pause >= end:
                raise
        with cancelled_at_stop():
            await asyncio.sleep(pause)
        pause *= 2


def one_line(text: str) -> str:
    """Sanitize a plugin's text for use in a message."""
    shown = "".join(char if char.isprintable() else " " for char in text[:_MAX_ERROR_LENGTH])
    return " ".join(shown.split())


def _parse[A: Answer](what: str, status: int, content: bytes, model: type[A]) -> A:
    try:
        answer = body.decode(content, model)
    except InvalidArgument as error:
        if status == 200:
            raise InvalidAnswer(f"{what}: its answer is {one_line(str(error))}") from error
        answer = model()
    if answer.err or status != 200:
        text = answer.err or f"status {status}: {content.decode(errors='replace')}"
        raise Refused(f"{what}: {one_line(text)}")
    return answer


def _tls_context(files: TlsFiles | None) -> ssl.SSLContext | bool:
    if files is None:
        return True
    for file in filter(None, (files.ca_file, files.cert_file, files.key_file)):
        os.stat(file)  # the errors of `ssl` do not name a missing file
    context = public_tls_context(files.ca_file or None)
    if files.insecure_skip_verify or not files.ca_file:  # as Docker does
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    if files.cert_file:
        context.load_cert_chain(files.cert_file, files.key_file or None, password="")
    return context
