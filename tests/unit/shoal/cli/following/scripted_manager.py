"""A manager that answers from a script and has an election, for commands in virtual time.

Only the socket is replaced, so a command's own HTTP client turns each fault into its error.
"""

import asyncio
import inspect
import json
from collections import Counter
from collections.abc import Mapping
from enum import Enum, auto
from typing import NamedTuple
from urllib.parse import parse_qs, urlsplit

import msgspec

from manager.store.read_barrier import NO_LEADER
from manager.volumes.replication.status import without_quorum
from shoal.common.clock import monotonic
from shoal.model.api.dns import DnsStatus
from shoal.model.api.routes import shoal_routes
from shoal.model.api.routes.route import Route, RouteIndex

_RESTART_SECONDS, _LATENCY_SECONDS = 5, 0.01
_STALE = {
    shoal_routes.DNS_STATUS: lambda _: DnsStatus(is_current=False),
    shoal_routes.FLOATING_IP_STATUS: lambda status: status,
    shoal_routes.REPLICATED_VOLUME_LIST: lambda statuses: list(map(without_quorum, statuses)),
}
"""What the routes that need no quorum answer without one."""


class Fault(Enum):
    """How the request at which the election begins fails."""

    NO_LEADER = auto()  # another manager was the leader: 503, or a stale answer
    REFUSED = auto()  # this manager was the leader, and restarts
    DROPPED = auto()  # it carries the request out, and dies before its answer is complete
    HUNG = auto()  # it accepts requests, and answers none
    CTRL_C = auto()  # no election: the user interrupts the command


class Lines(list):
    """An answer with one JSON object per line."""


class Seen(NamedTuple):
    """A request. `stack` has the file and line of each caller."""

    route: Route
    is_write: bool
    request_id: str
    stack: tuple[tuple[str, int], ...]


class ScriptedManager:
    """A tuple in the script has a route's successive answers, of which the last one stays.

    The election begins with request number `at`, and takes `seconds`.
    """

    def __init__(
        self,
        script: Mapping[Route, object],
        at: int = -1,
        fault: Fault = Fault.NO_LEADER,
        seconds: float = 0,
    ) -> None:
        self._script = {r: a if isinstance(a, tuple) else (a,) for r, a in script.items()}
        self._routes = RouteIndex(script)
        self._at, self._fault, self._seconds = at, fault, seconds
        self._began = -float("inf")
        self._answered = Counter[Route]()
        self._connections = 0
        self.carried_out: list[Seen] = []
        self.command: asyncio.Task[int] | None = None

    @property
    def unseen(self) -> list[str]:
        """The routes whose last answer, which has the result, the command has not read."""
        steps = self._script.items()
        return [str(r) for r, answers in steps if 1 < len(answers) > self._answered[r]]

    async def connect(self, _path: object) -> tuple[asyncio.StreamReader, _Writer]:
        is_first, self._connections = self._connections == self._at, self._connections + 1
        if is_first:
            self._began = monotonic()
        drops = is_first and self._fault is Fault.DROPPED
        is_down = self._fault in (Fault.REFUSED, Fault.DROPPED)
        if is_down and not drops and monotonic() < self._began + _RESTART_SECONDS:
            raise ConnectionRefusedError
        if is_first and self._fault is Fault.CTRL_C:
            self.command.cancel()
        reader, stack = asyncio.StreamReader(), _stack()

        def serve(target: str, body: bytes) -> None:
            is_electing = not drops and monotonic() < self._began + self._seconds
            if not (is_electing and self._fault is Fault.HUNG):
                answer = self._answer(target, body, stack, is_electing, drops)
                asyncio.get_running_loop().call_later(_LATENCY_SECONDS, deliver, answer)

        def deliver(answer: bytes) -> None:
            reader.feed_data(answer)
            reader.feed_eof()

        return reader, _Writer(serve)

    def _answer(self, line: str, body: bytes, stack, is_electing: bool, drops: bool) -> bytes:
        method, target, _ = line.split()
        url = urlsplit(target)
        found = self._routes.find(method, url.path)
        assert found, f"the script lacks {line}"
        route = found[0]
        answers = self._script[route]
        answer = answers[min(self._answered[route], len(answers) - 1)]
        if is_electing and route in _STALE:
            return _response(_STALE[route](answer))
        if is_electing:
            return _response({"message": NO_LEADER}, "503 Unavailable\r\nRetry-After: 1")
        is_write = method != "GET" and "check" not in parse_qs(url.query)
        request_id = json.loads(body).get("RequestID", "") if body[:1] == b"{" else ""
        self.carried_out.append(Seen(route, is_write, request_id, stack))
        if drops:
            return _response(Lines(answer[:-1])) if isinstance(answer, Lines) else b""
        self._answered[route] += 1
        return _response(answer)


def _response(answer: object, status: str = "200 OK") -> bytes:
    encoder = msgspec.json.Encoder()
    body = (encoder.encode_lines if isinstance(answer, Lines) else encoder.encode)(answer)
    head = f"HTTP/1.1 {status}\r\nConnection: close\r\nContent-Length: {len(body)}\r\n\r\n"
    return head.encode() + body


def _stack() -> tuple[tuple[str, int], ...]:
    frame, callers = inspect.currentframe(), []
    while frame := frame.f_back:
        if "/shoal/" in (file := frame.f_code.co_filename):
            callers.append((file, frame.f_lineno))
    return tuple(callers)


class _Writer:
    """The client's end of a connection, which hands a complete request to `serve`."""

    def __init__(self, serve) -> None:
        self._serve, self._data, self.transport = serve, b"", self

    def write(self, data: bytes) -> None:
        self._data += data
        head, _, body = self._data.partition(b"\r\n\r\n")
        if b"chunked" not in head or body.endswith(b"0\r\n\r\n"):
            self._serve(head.partition(b"\r\n")[0].decode(), body)

    async def drain(self) -> None:
        """Nothing is buffered."""

    def is_closing(self) -> bool:
        return False

    def close(self) -> None:
        """The reader already has its end."""

    abort = close
