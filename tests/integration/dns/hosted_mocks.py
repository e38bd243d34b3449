"""Mocks of the hosted providers' APIs on the loopback interface, for one zone each.

Page sizes, rate limits and refusals are those that the providers document. Time is virtual: it
passes with each request, and when the client sleeps.
"""

import copy
import itertools
import json
import math
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any, ClassVar, NamedTuple, override
from urllib.parse import parse_qs, unquote, urlsplit

from manager.ingress.dns.providers.timer import Timer

ZONE, TOKEN, READ_TOKEN = "example.com", "token-that-writes", "token-that-reads"
Response = tuple[int, Any]
Query = dict[str, list[str]]


class Request(NamedTuple):
    at: float
    method: str
    path: list[str]


class Limit(NamedTuple):
    """At most `count` requests in any `seconds`; of all methods, or of one."""

    count: int
    seconds: int
    method: str = ""


class Refusal(Exception):
    """Its arguments are a status and a message."""


class Mock:
    """Has `rows` with a relative `name` ("" for the zone), `type`, `ttl` and `value`.

    Attributes:
        requests: those that were not throttled; `throttled` counts the others.
        refused_names: writes to these are refused.
        fault: may return a status and headers that replace the response.
    """

    limits: ClassVar[tuple[Limit, ...]]
    sends_retry_after = True

    def __init__(self) -> None:
        self.url = ""
        self.rows: dict[str, dict[str, Any]] = {}
        self.after_write: Callable[[], None] = lambda: None
        self.broken_path = "nothing"
        self.refused_names: set[str] = set()
        self.fault: Callable[[Request], tuple[int, dict[str, str]] | None] = lambda _: None
        self.now, self.latency = 0.0, 0.15
        self.requests: list[Request] = []
        self.throttled = 0
        self._ids = itertools.count(1)

    def add(self, name: str, kind: str, value: str, ttl: int = 3600, **more: Any) -> str:
        key = str(next(self._ids))
        self.rows[key] = {"name": name, "type": kind, "value": value, "ttl": ttl, **more}
        return key

    def of(self, name: str, *kinds: str) -> list[dict[str, Any]]:
        return [r for r in self.rows.values() if r["name"] == name and r["type"] in kinds]

    def values(self, name: str, *kinds: str) -> set[str]:
        return {row["value"].strip('"') for row in self.of(name, *kinds)}

    def handle(
        self, method: str, target: str, token: str, body: Any
    ) -> tuple[int, Any, dict[str, str]]:
        url = urlsplit(target)
        self.now += self.latency
        request = Request(self.now, method, [unquote(p) for p in url.path.split("/") if p])
        if wait := self._wait_for(method):
            self.throttled += 1
            headers = {"Retry-After": str(wait)} if self.sends_retry_after else {}
            return 429, self.error("too many requests"), headers
        self.requests.append(request)
        if fault := self.fault(request):
            return fault[0], self.error("it failed"), fault[1]
        if token != TOKEN and (token, method) != (READ_TOKEN, "GET"):
            return 403, self.error(f"{token} is not allowed"), {}
        if request.path[-1] == self.broken_path:
            return 400, self.error("broken"), {}
        try:
            status, response = self.respond(method, request.path, parse_qs(url.query), body)
        except Refusal as refusal:
            return refusal.args[0], self.error(refusal.args[1]), {}
        self.after_write()
        return status, response, {}

    def respond(self, method: str, path: list[str], query: Query, body: Any) -> Response:
        raise NotImplementedError

    def error(self, message: str) -> Any:
        raise NotImplementedError

    def _wait_for(self, method: str) -> int:
        waits = [0]
        for count, seconds, only in self.limits:
            times = [request.at for request in self.requests if only in ("", request.method)]
            if only in ("", method) and len(times) >= count:
                waits.append(math.ceil(times[-count] + seconds - self.now))
        return max(waits)

    def _check(self, name: str, kind: str = "") -> None:
        """Refuse a write to the name; with `kind`, a new record of that type."""
        if name in self.refused_names:
            raise Refusal(400, f"{name} is protected")
        if kind and self.of(name, "CNAME"):
            raise Refusal(400, "a CNAME exists")

    def _sets(self) -> Iterator[tuple[str, str, int, list[str]]]:
        for name, kind in dict.fromkeys((r["name"], r["type"]) for r in self.rows.values()):
            rows = self.of(name, kind)
            yield name, kind, rows[0]["ttl"], [row["value"] for row in rows]

    def _replace(self, name: str, kind: str, values: list[str], ttl: int) -> None:
        self.rows = {
            k: r for k, r in self.rows.items() if (r["name"], r["type"]) != (name, kind)
        }
        for value in values:
            self.add(name, kind, value, ttl)


class MockTimer(Timer):
    """The client's view of a mock's time."""

    def __init__(self, mock: Mock) -> None:
        super().__init__()
        self._mock = mock

    @override
    def now(self) -> float:
        return self._mock.now

    @override
    def sleep(self, seconds: float) -> None:
        self._mock.now += seconds


def _page(items: list[Any], query: Query, usual: int, most: int) -> tuple[list[Any], int, int]:
    """Return a page, the page size, and the number of the next page or 0."""
    size, number = min(int(query.get("per_page", [usual])[0]), most), query.get("page", [1])[0]
    end = int(number) * size
    return items[end - size : end], size, int(number) + 1 if end < len(items) else 0


def _check_quoted(kind: str, values: list[str]) -> None:
    for value in values if kind == "TXT" else ():
        if value[0] + value[-1] != '""' or max(map(len, value[1:-1].split('" "'))) > 255:
            raise Refusal(400, "a TXT value must be quoted strings of up to 255 characters")


class Cloudflare(Mock):
    limits = (Limit(1200, 300),)

    def error(self, message: str) -> Any:
        cause = {"code": 9000, "message": message}
        return {"errors": [{"message": "DNS Validation Error", "error_chain": [cause]}]}

    def respond(self, method: str, path: list[str], query: Query, body: Any) -> Response:
        match method, path:
            case "GET", ["zones"]:
                zone = {"id": "z", "name": ZONE, "name_servers": ["ns.invalid"]}
                return self._listing([zone], query, 20, 50)
            case "GET", ["zones", "z", "dns_records"]:
                return self._listing(list(map(self._shown, self.rows)), query, 100, 5_000_000)
            case "POST", ["zones", "z", "dns_records", "batch"]:
                before = copy.deepcopy(self.rows)
                try:
                    return 200, {"result": self._batch(body)}
                except Refusal:
                    self.rows = before
                    raise
        raise Refusal(404, "not found")

    def _batch(self, body: Any) -> Any:
        if sum(map(len, body.values())) > 200:
            raise Refusal(400, "the free plan allows 200 changes in a batch")
        result = {"deletes": [], "patches": [], "posts": []}
        for change in body.get("deletes", ()):
            result["deletes"].append(self._shown(change["id"]))
            self._check(self.rows.pop(change["id"])["name"])
        for change in body.get("patches", ()):
            row = self.rows[change["id"]]
            self._check(row["name"])
            row |= {key: change[key] for key in ("ttl", "proxied") if key in change}
            row["value"] = change.get("content", row["value"])
            result["patches"].append(self._shown(change["id"]))
        for change in body.get("posts", ()):
            name = change.pop("name").removesuffix(ZONE).removesuffix(".")
            kind, value = change.pop("type"), change.pop("content")
            self._check(name, kind)
            values = [row["value"] for row in self.of(name, kind)]
            if value in values or len("".join([value, *values])) > 8192:
                raise Refusal(400, "the record exists, or its set is too long")
            result["posts"].append(self._shown(self.add(name, kind, value, **change)))
        return result

    def _shown(self, key: str) -> Any:
        row = self.rows[key]
        return row | {
            "id": key,
            "name": f"{row['name']}.{ZONE}".lstrip("."),
            "content": row["value"].removesuffix("."),
            "ttl": 1 if row.get("proxied") else row["ttl"],
        }

    def _listing(self, items: list[Any], query: Query, usual: int, most: int) -> Response:
        page, size, _ = _page(items, query, usual, most)
        return 200, {"result": page, "result_info": {"count": len(page), "per_page": size}}


class DigitalOcean(Mock):
    limits = (Limit(250, 60), Limit(5000, 3600))

    def error(self, message: str) -> Any:
        return {"id": "error", "message": message}

    def respond(self, method: str, path: list[str], query: Query, body: Any) -> Response:
        match method, path:
            case "GET", ["domains", "example.com", "records"]:
                page, _, following = _page(list(map(self._shown, self.rows)), query, 20, 200)
                links = {"pages": {"next": "URL", "last": "URL"}} if following else {}
                return 200, {"domain_records": page, "links": links}
            case "POST", ["domains", "example.com", "records"]:
                self._check(name := body["name"].strip("@"), body["type"])
                key = self.add(name, body["type"], body["data"], body["ttl"])
                return 201, {"domain_record": self._shown(key)}
            case "PATCH", ["domains", "example.com", "records", key]:
                row = self.rows[key]
                self._check(row["name"])
                assert body["type"] == row["type"]
                row |= {"ttl": body["ttl"], "value": body.get("data", row["value"])}
                return 200, {"domain_record": self._shown(key)}
            case "DELETE", ["domains", "example.com", "records", key]:
                self._check(self.rows[key]["name"])
                del self.rows[key]
                return 204, None
        raise Refusal(404, "not found")

    def _shown(self, key: str) -> Any:
        row = self.rows[key]
        data = row["value"].removesuffix(".").strip('"')
        return row | {"id": key, "name": row["name"] or "@", "data": data}


class Desec(Mock):
    limits = (
        *(Limit(*rate, "GET") for rate in ((10, 1), (50, 60))),
        *(Limit(*rate, "PATCH") for rate in ((2, 1), (15, 60), (100, 3600), (300, 86400))),
        Limit(2000, 86400),
    )

    def error(self, message: str) -> Any:
        return {"detail": message}

    def respond(self, method: str, path: list[str], query: Query, body: Any) -> Response:
        match method, path:
            case "GET", ["domains"]:
                return 200, [{"name": ZONE, "minimum_ttl": 3600}]
            case "GET", ["domains", "example.com", "rrsets"]:
                keys = ("subname", "type", "ttl", "records")
                return 200, [dict(zip(keys, found, strict=True)) for found in self._sets()]
            case "PATCH", ["domains", "example.com", "rrsets"]:
                if any(int(s["ttl"]) < 3600 or not s["subname"].isascii() for s in body):
                    raise Refusal(400, "the TTL is too low, or the name is not ASCII")
                for each in body:
                    self._check(each["subname"])
                    _check_quoted(each["type"], each["records"])
                for each in body:
                    self._replace(each["subname"], each["type"], each["records"], each["ttl"])
                return 200, []
        raise Refusal(404, "Not found.")


class Hetzner(Mock):
    """A write takes effect when its action ends, after `action_seconds`.

    Attributes:
        failing_names: the actions for these end with an error.
        locks_zone: a write is refused while any action runs, and not only one of its set.
    """

    limits = (Limit(3600, 3600),)
    sends_retry_after = False

    def __init__(self) -> None:
        super().__init__()
        self.action_seconds = 8.0
        self.failing_names: set[str] = set()
        self.locks_zone = False
        self._actions: dict[int, dict[str, Any]] = {}
        self._running: dict[int, tuple[float, tuple[str, str], list[str], int]] = {}

    def error(self, message: str) -> Any:
        return {"error": {"code": "error", "message": message}}

    def respond(self, method: str, path: list[str], query: Query, body: Any) -> Response:
        self._finish_actions()
        if path == ["zones", "actions"]:
            return self._listing("actions", [self._actions[int(i)] for i in query["id"]], query)
        if path[:2] not in (["zones", ZONE], ["zones", "1"]):
            raise Refusal(404, "zone not found")
        match method, path[2:]:
            case "GET", []:
                return 200, {"zone": {"id": 1, "name": ZONE, "ttl": 3600}}
            case "GET", ["rrsets"]:
                sets = [
                    {"id": f"{name or '@'}/{kind}", "name": name or "@", "type": kind}
                    | {"ttl": ttl, "zone": 1, "records": [{"value": v} for v in found]}
                    for name, kind, ttl, found in self._sets()
                ]
                return self._listing("rrsets", sets, query, 100)
            case "POST", ["rrsets"]:
                started = self._start(body["name"].strip("@"), body["type"], "create", body)
                return 201, {**started, "rrset": {"id": "new", "zone": 1}}
            case "DELETE", ["rrsets", name, kind]:
                return 201, self._start(name.strip("@"), kind, "delete", {})
            case "POST", ["rrsets", name, kind, "actions", command]:
                return 201, self._start(name.strip("@"), kind, command, body)
        raise Refusal(404, "not found")

    def _listing(self, key: str, items: list[Any], query: Query, most: int = 50) -> Response:
        page, size, following = _page(items, query, 25, most)
        pagination = {"page": 1, "per_page": size, "next_page": following or None}
        return 200, {key: page, "meta": {"pagination": pagination}}

    def _start(self, name: str, kind: str, command: str, body: Any) -> Any:
        if any(self.locks_zone or run[1] == (name, kind) for run in self._running.values()):
            raise Refusal(423, "an action is running")
        given, rows = [r["value"] for r in body.get("records", ())], self.of(name, kind)
        self._check(name, "" if rows else kind)
        _check_quoted(kind, given)
        if len(given) > 50 or ("records" in body and not given):
            raise Refusal(422, "give 1 to 50 records")
        if command != "add_records" and bool(rows) == (command == "create"):
            raise Refusal(409 if rows else 404, "the RRSet exists, or does not")
        old, ttl = [row["value"] for row in rows], rows[0]["ttl"] if rows else 3600
        if command == "add_records" and rows and body.get("ttl", ttl) != ttl:
            raise Refusal(422, "the TTL must be that of the RRSet")
        values = {
            "add_records": old + given,
            "remove_records": [value for value in old if value not in given],
            "change_ttl": old,
        }.get(command, given)
        key, end = len(self._actions) + 1, self.now + self.action_seconds
        self._running[key] = end, (name, kind), values, body.get("ttl", ttl)
        self._actions[key] = {"id": key, "status": "running", "error": None}
        return {"action": self._actions[key]}

    def _finish_actions(self) -> None:
        for key, (end, (name, kind), values, ttl) in list(self._running.items()):
            if end > self.now:
                continue
            del self._running[key]
            if name in self.failing_names:
                error = {"code": "action_failed", "message": "the zone is too large"}
                self._actions[key] |= {"status": "error", "error": error}
            else:
                self._replace(name, kind, values, ttl)
                self._actions[key]["status"] = "success"
                self.after_write()


MOCKS = {
    "cloudflare": Cloudflare,
    "desec": Desec,
    "digitalocean": DigitalOcean,
    "hetzner": Hetzner,
}


@contextmanager
def serving(mock: Mock) -> Iterator[Mock]:
    class Handler(BaseHTTPRequestHandler):
        def handle_any(self) -> None:
            body = json.loads(
                self.rfile.read(int(self.headers["Content-Length"] or 0)) or "null"
            )
            token = self.headers["Authorization"].split()[-1]
            status, response, headers = mock.handle(self.command, self.path, token, body)
            encoded = b"" if response is None else json.dumps(response).encode()
            self.send_response(status)
            for header in (headers | {"Content-Length": str(len(encoded))}).items():
                self.send_header(*header)
            self.end_headers()
            self.wfile.write(encoded)

        do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = handle_any  # noqa: N815

        def log_message(self, *_: object) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        mock.url = f"http://127.0.0.1:{server.server_port}"
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield mock
        finally:
            server.shutdown()
            thread.join()
