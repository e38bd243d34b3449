"""Cloudflare, through its batches of record changes."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from itertools import batched
from typing import Any, override

from octodns_cloudflare import CloudflareProvider

from manager.ingress.dns.providers.api_session import ApiSession
from manager.ingress.dns.providers.client import Client, Row
from manager.ingress.dns.providers.single_records import record_changes
from manager.ingress.dns.zone_edits import Edit

_PAGE = 5000
_BATCH = 200  # the limit of the free plan
_AUTOMATIC_TTL = 1

_Change = tuple[str, dict[str, Any]]
"""A list of a batch, and an item for it."""


class Cloudflare(Client):
    """A batch is one transaction. A name keeps its proxy setting, comment and tags."""

    _records: dict[str, Row]
    _options: defaultdict[str, dict[str, Any]]

    @cached_property
    def _provider(self) -> Any:
        server = {"api_url": self._access.server} if self._access.server else {}
        provider = CloudflareProvider("shoal", token=self._access.credential, **server)
        session = ApiSession(self._timer)
        session.headers, provider._sess = provider._sess.headers, session
        return provider

    @cached_property
    def _zone(self) -> dict[str, Any]:
        if (name := f"{self._access.zone}.") not in self._provider.zones:
            raise self._unknown_zone()
        return dict(self._provider.zones[name])

    @property
    def _path(self) -> str:
        return f"/zones/{self._zone['id']}/dns_records"

    @override
    def _rows(self) -> Iterable[Row]:
        self._records, self._options = {}, defaultdict(dict)
        for record in self._provider._paginated_get(self._path, per_page=_PAGE):
            self._records[record["id"]] = _row(record)
            if record["type"] in ("A", "AAAA", "CNAME"):
                kept = (key for key in ("proxied", "comment", "tags") if record.get(key))
                self._options[record["name"].lower()] |= {key: record[key] for key in kept}
        return self._records.values()

    @override
    def _name_server_hosts(self) -> Iterator[str]:
        yield from self._zone["name_servers"]

    @override
    def _write(self, edits: Sequence[Edit]) -> None:
        batch: list[_Change] = []
        changed_sets: set[tuple[str, str]] = set()
        for edit in edits:
            if (edit.name, edit.kind) in changed_sets:  # it needs the IDs of the earlier edit
                self._send(batch)
                batch, changed_sets = [], set()
            batch += self._changes(edit)
            changed_sets.add((edit.name, edit.kind))
        self._send(batch)

    def _changes(self, edit: Edit) -> Iterator[_Change]:
        ttl = self._ttl_for(edit)
        changes = record_changes(edit, self._records.items(), ttl)
        options = {} if edit.kind == "TXT" else self._options[edit.name]

        def record(value: str, *, is_proxied: bool) -> dict[str, Any]:
            fields = {
                "name": edit.name,
                "type": edit.kind,
                "content": self._spelled(edit, value),
            }
            return {**fields, "ttl": _AUTOMATIC_TTL if is_proxied else ttl}

        for key, value in changes.updates.items():
            yield "patches", {"id": key, **record(value, is_proxied=not self._records[key].ttl)}
        for value in changes.creations:
            yield "posts", record(value, is_proxied="proxied" in options) | options
        for key in changes.deletions:
            yield "deletes", {"id": key}

    def _send(self, changes: Sequence[_Change]) -> None:
        for batch in batched(changes, _BATCH, strict=False):
            body: defaultdict[str, list[dict[str, Any]]] = defaultdict(list)
            for kind, item in batch:
                body[kind].append(item)
            result = self._provider._request("POST", f"{self._path}/batch", data=body)["result"]
            for item in body["deletes"]:
                del self._records[item["id"]]
            for record in (*(result.get("patches") or ()), *(result.get("posts") or ())):
                self._records[record["id"]] = _row(record)


def _row(record: dict[str, Any]) -> Row:
    """The TTL of a proxied record is Cloudflare's choice."""
    ttl = 0 if record.get("proxied") else record["ttl"]
    return Row(record["name"], record["type"], ttl, record.get("content", ""))
