"""Mocks of the hosted providers' APIs on the loopback interface, for one zone each."""

import itertools
import json
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any
from urllib.parse import unquote, urlsplit

ZONE, TOKEN, READ_TOKEN = "example.com", "token-that-writes", "token-that-reads"
Response = tuple[int, Any]


class Mock:
    """Has `rows` with a relative `name` ("" for the zone), `type`, `ttl` and `value`."""

    def __init__(self) -> None:
        self.url = ""
        self.rows: dict[str, dict[str, Any]] = {}
        self.after_write: Callable[[], None] = lambda: None
        self.broken_path = "nothing"
        self._ids = itertools.count(1)

    def add(self, name: str, kind: str, value: str, ttl: int = 3600, **more: Any) -> str:
        key = str(next(self._ids))
        self.rows[key] = {"name": name, "type": kind, "value": value, "ttl": ttl, **more}
        return key

    def of(self, name: str, *kinds: str) -> list[dict[str, Any]]:
        return [r for r in self.rows.values() if r["name"] == name and r["type"] in kinds]

    def values(self, name: str, *kinds: str) -> set[str]:
        return {row["value"].strip('"') for row in self.of(name, *kinds)}

    def respond(self, method: str, path: list[str], body: Any) -> Response:
        raise NotImplementedError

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


class Cloudflare(Mock):
    def respond(self, method: str, path: list[str], body: Any) -> Response:
        match method, path:
            case "GET", ["zones"]:
                return self._page([{"id": "z", "name": ZONE, "name_servers": ["ns.invalid"]}])
            case "GET", ["zones", "z", "dns_records"]:
                return self._page(
                    [
                        {**row, "id": key, "name": f"{row['name']}.{ZONE}".lstrip(".")}
                        | {"content": row["value"].removesuffix(".")}
                        for key, row in self.rows.items()
                    ]
                )
            case (("POST" | "PUT" | "DELETE"), ["zones", "z", "dns_records", *keys]):
                for key in keys:
                    del self.rows[key]
                if body:
                    name = body.pop("name").removesuffix(ZONE).removesuffix(".")
                    if self.of(name, "CNAME"):
                        return 400, {"errors": [{"message": "a CNAME exists"}]}
                    self.add(name, body.pop("type"), body.pop("content"), **body)
                return 200, {"result": {}}
        return 404, {}

    def _page(self, items: list[Any]) -> Response:
        return 200, {"result": items, "result_info": {"count": len(items), "per_page": 100}}


class DigitalOcean(Mock):
    def respond(self, method: str, path: list[str], body: Any) -> Response:
        if path[:2] != ["domains", ZONE]:
            return 404, {}
        match method, path[2:]:
            case "GET", ["records"]:
                records = [
                    {**row, "id": key, "name": row["name"] or "@"}
                    | {"data": row["value"].removesuffix(".").strip('"')}
                    for key, row in self.rows.items()
                ]
                return 200, {"domain_records": records, "links": {}}
            case "POST", ["records"]:
                self.add(body["name"].strip("@"), body["type"], body["data"], body["ttl"])
            case "PATCH", ["records", key]:
                self.rows[key]["ttl"] = body["ttl"]
            case "DELETE", ["records", key]:
                del self.rows[key]
        return 200, {}


class Desec(Mock):
    def respond(self, method: str, path: list[str], body: Any) -> Response:
        match method, path:
            case "GET", ["domains"]:
                return 200, [{"name": ZONE, "minimum_ttl": 3600}]
            case "GET", ["domains", "example.com", "rrsets"]:
                keys = ("subname", "type", "ttl", "records")
                return 200, [dict(zip(keys, found, strict=True)) for found in self._sets()]
            case "PATCH", ["domains", "example.com", "rrsets"]:
                if any(int(s["ttl"]) < 3600 or not s["subname"].isascii() for s in body):
                    return 400, {}
                for each in body:
                    self._replace(each["subname"], each["type"], each["records"], each["ttl"])
                return 200, []
        return 404, {"detail": "Not found."}


class Hetzner(Mock):
    def respond(self, method: str, path: list[str], body: Any) -> Response:
        zone = {"id": 1, "name": ZONE, "ttl": 3600}
        done = {"action": {"id": 1, "status": "success"}}
        values = [record["value"] for record in (body or {}).get("records", ())]
        match method, path[2:]:
            case "GET", []:
                return 200, {"zones": [zone], "zone": zone}
            case "GET", ["rrsets"]:
                sets = [
                    {"id": f"{name or '@'}/{kind}", "name": name or "@", "type": kind}
                    | {"ttl": ttl, "zone": 1, "records": [{"value": v} for v in found]}
                    for name, kind, ttl, found in self._sets()
                ]
                return 200, {"rrsets": sets}
            case "POST", ["rrsets"]:
                self._replace(body["name"].strip("@"), body["type"], values, body["ttl"])
                return 201, {**done, "rrset": {"id": "new", "zone": 1}}
            case "POST", ["rrsets", name, kind, "actions", "change_ttl"]:
                for row in self.of(name.strip("@"), kind):
                    row["ttl"] = body["ttl"]
            case _, ["rrsets", name, kind, *_]:
                self._replace(
                    name.strip("@"), kind, values, self.of(name.strip("@"), kind)[0]["ttl"]
                )
        return 201, done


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
            path = [unquote(part) for part in urlsplit(self.path).path.split("/") if part]
            body = json.loads(
                self.rfile.read(int(self.headers["Content-Length"] or 0)) or "null"
            )
            token = self.headers["Authorization"].split()[-1]
            if token != TOKEN and (token, self.command) != (READ_TOKEN, "GET"):
                refusal = {"code": "forbidden", "message": f"{token} is not allowed"}
                status, response = 403, {"errors": [refusal], "error": refusal}
            elif path[-1] == mock.broken_path:
                status, response = 400, {"error": {"code": "broken", "message": "broken"}}
            else:
                status, response = mock.respond(self.command, path, body)
                mock.after_write()
            encoded = json.dumps(response).encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(encoded)))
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
