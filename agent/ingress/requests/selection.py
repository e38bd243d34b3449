"""Turns lines of Traefik's access log into the lines that a node stores. Pure.

Nothing else sees a query or a header, and a visitor's text leaves here as printable ASCII.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from datetime import datetime
from functools import lru_cache
from http import HTTPStatus
from string import punctuation
from urllib.parse import quote

import msgspec

from agent.ingress.access_log_flags import recorded_by
from agent.ingress.requests.buffer import Batch
from agent.ingress.requests.task_names import TaskNames
from agent.ingress.traefik_config import HOLD_PORT
from agent.logs.request_logs import LogKey, TimedLine
from shoal.model.ingress.delivery import LOCAL_ENTRY_POINT
from shoal.model.ingress.front_proxies import HEADERS, trusted_by, visitor_in
from shoal.model.ingress.probes import PROBE_AGENT
from shoal.model.ingress.recording import SLOW_SECONDS
from shoal.model.ingress.routes import HTTPS
from shoal.model.ingress.traefik_source import PROXY_SERVICE
from shoal.model.logs.requests import Kind, RecordedRequest, gap_line, request_line

PER_SECOND: dict[Kind, int] = {"failed": 100, "slow": 100, "other": 2000}
"""How many requests of one service are recorded. The others are only counted."""
MAX_PATH = 500
_MAX_DOMAIN, _MAX_METHOD, _MAX_FORWARDED = 253, 20, 200
_NANOSECONDS = 10**9
# Child routers follow their parent, after ` -> `.
_ROUTER = re.compile(r"(?:https?|redirect)-[^@]*\.([\w-]+)@file")
_OWN_ROUTERS = ("challenge-", "health-")
_STREAM_TYPES = ("text/event-stream", "multipart/x-mixed-replace")
_LINE_START = b'{"ClientAddr":'
"""Traefik sorts the keys, and escapes quotes in the values."""
_GAP = "some requests may be missing: the ingress got more than this node could read"
_GAP_NOTE_SECONDS = 60


class _Entry(msgspec.Struct, gc=False, rename="pascal"):
    """A line of the access log. `duration` is in nanoseconds."""

    start: datetime = msgspec.field(name="StartUTC")
    duration: int
    downstream_status: int
    request_method: str = ""
    request_host: str = ""
    request_path: str = ""
    router_name: str = ""
    service_name: str = ""
    service_addr: str = ""
    client_addr: str = ""
    client_host: str = ""
    entry_point: str = msgspec.field(name="entryPointName", default="")
    user_agent: str = msgspec.field(name="request_User-Agent", default="")
    upgrade: str = msgspec.field(name="request_Upgrade", default="")
    content_type: str = msgspec.field(name="downstream_Content-Type", default="")

    @property
    def status(self) -> int:
        """Traefik logs 0 for a WebSocket, and for an implied 200 such as a CORS preflight's."""
        implied = HTTPStatus.SWITCHING_PROTOCOLS if self.upgrade else HTTPStatus.OK
        return self.downstream_status or implied.value

    @property
    def is_stream(self) -> bool:
        is_upgraded = self.status == HTTPStatus.SWITCHING_PROTOCOLS
        return is_upgraded or self.content_type.lower().startswith(_STREAM_TYPES)

    @property
    def is_probe(self) -> bool:
        return (
            self.entry_point == LOCAL_ENTRY_POINT
            or self.user_agent == PROBE_AGENT
            or self.router_name.startswith(_OWN_ROUTERS)
        )

    @property
    def kind(self) -> Kind:
        if self.downstream_status >= HTTPStatus.INTERNAL_SERVER_ERROR:
            return "failed"
        is_slow = self.duration > SLOW_SECONDS * _NANOSECONDS and not self.is_stream
        return "slow" if is_slow else "other"


_decode = msgspec.json.Decoder(_Entry).decode


class RequestSelection:
    """Selects the requests of the Traefik that runs with `command`."""

    def __init__(self, command: Sequence[str], names: TaskNames) -> None:
        self._records_all = recorded_by(command) == "all"
        self._proxies = tuple(trusted_by(command, HTTPS, HEADERS))
        self._names = names
        self._counts: dict[LogKey, tuple[int, int]] = {}  # a second, and its requests
        self._has_gap = False
        self._gap_noted_at = 0.0

    def select(self, batch: Batch) -> dict[LogKey, list[TimedLine]]:
        """Return the lines for each log, each with the time at which its request ended."""
        found = defaultdict[LogKey, list[TimedLine]](list)
        omitted, newest = Counter[LogKey](), dict[LogKey, float]()
        self._has_gap |= batch.follows_gap
        for entry in self._entries(batch.lines):
            ended = entry.start.timestamp() + entry.duration / _NANOSECONDS
            for gap_key in self._logs_with_gap(ended) if self._has_gap else ():
                found[gap_key].append(TimedLine(ended, gap_line(gap_key.kind, _GAP)))
            if (key := self._log_of(entry)) is None:
                continue
            newest[key] = ended
            if self._has_room(key, int(ended)):
                text = request_line(key.kind, self._request(entry))
                found[key].append(TimedLine(ended, text))
            else:
                omitted[key] += 1
        for key, count in omitted.items():
            reason = (
                f"{count} more {key.kind} requests were not recorded: the limit is"
                f" {PER_SECOND[key.kind]} a second"
            )
            found[key].append(TimedLine(newest[key], gap_line(key.kind, reason)))
        return found

    def _entries(self, lines: Sequence[bytes]) -> Iterator[_Entry]:
        """A line that was cut off when the buffer was full continues with a later one."""
        for line in lines:
            start = max(line.rfind(_LINE_START), 0)
            self._has_gap |= start > 0
            try:
                yield _decode(line[start:])
            except msgspec.DecodeError, UnicodeError:
                self._has_gap = True

    def _logs_with_gap(self, now: float) -> list[LogKey]:
        """Return where to note a gap: nobody knows which services' requests were lost."""
        self._has_gap = False
        if abs(now - self._gap_noted_at) < _GAP_NOTE_SECONDS:
            return []
        self._gap_noted_at = now
        services = set(map(_service_of, self._names.routers)) - {PROXY_SERVICE}
        return [LogKey(service, "failed") for service in services]

    def _log_of(self, entry: _Entry) -> LogKey | None:
        service, kind = _service_of(entry.router_name), entry.kind
        is_wanted = self._records_all or (kind != "other" and service != PROXY_SERVICE)
        return LogKey(service, kind) if is_wanted and not entry.is_probe else None

    def _has_room(self, key: LogKey, second: int) -> bool:
        counted, count = self._counts.get(key, (second, 0))
        if not counted - 1 <= second <= counted:  # lines are not quite in order
            counted, count = second, 0
        self._counts[key] = counted, count + 1
        return count < PER_SECOND[key.kind]

    def _request(self, entry: _Entry) -> RecordedRequest:
        task, note = self._task(entry)
        path = entry.request_path.partition("?")[0].partition("#")[0]
        return RecordedRequest(
            status=entry.status,
            seconds=max(entry.duration, 0) / _NANOSECONDS,
            method=_printable(entry.request_method, _MAX_METHOD),
            domain=_printable(entry.request_host.replace("/", "%2F"), _MAX_DOMAIN),
            path=_printable(path if path.startswith("/") else f"/{path}", MAX_PATH),
            task=task,
            client=_client(
                entry.client_addr.rpartition(":")[0].strip("[]"),
                entry.client_host[-_MAX_FORWARDED:],
                self._proxies,
            ),
            note="stream" if entry.is_stream else note,
        )

    def _task(self, entry: _Entry) -> tuple[str, str]:
        """Return the task that got a request, or else a note that says why there is none."""
        address = entry.service_addr
        if not address:
            return "", "answered by the ingress"
        if address.startswith("127.") and address.endswith(f":{HOLD_PORT}"):
            return "", "held while no task was ready"
        task = _printable(self._names.task_at(address, entry.start.timestamp()), _MAX_DOMAIN)
        # Traefik names only the last server, which may have sent the error page.
        is_page = entry.service_name in self._names.error_pages and not task.startswith(
            f"{_service_of(entry.router_name)}."
        )
        return ("", "replaced by an error page") if is_page else (task, "")


@lru_cache(maxsize=4096)
def _service_of(router: str) -> str:
    """Requests for the dashboard, and those without a route, are the ingress's own."""
    found = _ROUTER.match(router)
    return found[1] if found else PROXY_SERVICE


@lru_cache(maxsize=1024)
def _client(peer: str, forwarded_for: str, proxies: tuple[str, ...]) -> str:
    """Traefik passes on `X-Forwarded-For` only from a proxy that it trusts."""
    visitor = visitor_in(f"{forwarded_for},{peer}", proxies) or ""
    return visitor.partition("%")[0]  # an IPv6 zone can be any text


def _printable(text: str, limit: int) -> str:
    """Percent-encode spaces, control characters and what is not ASCII; cut off a long text."""
    escaped = quote(text[: limit + 1], safe=punctuation, errors="replace")
    return escaped if len(escaped) <= limit else f"{escaped[:limit]}..."
