"""DigitalOcean, which takes one request for each record."""

from collections.abc import Iterable, Sequence
from functools import cached_property
from http import HTTPStatus
from itertools import count
from typing import Any, override

from octodns_digitalocean import DigitalOceanClient

from manager.ingress.dns.providers.api_session import ApiRefused, ApiSession
from manager.ingress.dns.providers.client import Client, Row
from manager.ingress.dns.providers.single_records import record_changes
from manager.ingress.dns.zone_edits import Edit

_PAGE = 200
_PER_MINUTE = 230  # of 250; the rest is for the calls before and after, and for other programs


class DigitalOcean(Client):
    """Adds the new values of a set before it deletes the old ones."""

    _records: dict[str, Row]

    @cached_property
    def _api(self) -> Any:
        api = DigitalOceanClient(self._access.credential)
        api.BASE = self._access.server or api.BASE
        session = ApiSession(self._timer, _PER_MINUTE)
        session.headers, api._sess = api._sess.headers, session
        return api

    @property
    def _path(self) -> str:
        return f"/domains/{self._access.zone}/records"

    @override
    def _rows(self) -> Iterable[Row]:
        self._records = {}
        for number in count(1):
            query = {"page": number, "per_page": _PAGE}
            try:
                page = self._api._request("GET", self._path, query).json()
            except ApiRefused as error:
                if error.status == HTTPStatus.NOT_FOUND:
                    raise self._unknown_zone() from error
                raise
            for record in page["domain_records"]:
                self._remember(record)
            if "next" not in page["links"].get("pages", {}):
                break
        return self._records.values()

    @override
    def _write(self, edits: Sequence[Edit]) -> None:
        for edit in edits:
            ttl = self._ttl_for(edit)
            changes = record_changes(edit, self._records.items(), ttl)
            fields = {"name": self._label(edit.name) or "@", "type": edit.kind, "ttl": ttl}
            for key, value in changes.updates.items():
                self._store("PATCH", f"{self._path}/{key}", {**fields, "data": value})
            for value in changes.creations:
                self._store("POST", self._path, {**fields, "data": value})
            for key in changes.deletions:
                self._api.record_delete(self._access.zone, key)
                del self._records[key]

    def _store(self, method: str, path: str, record: dict[str, Any]) -> None:
        self._remember(self._api._request(method, path, data=record).json()["domain_record"])

    def _remember(self, record: dict[str, Any]) -> None:
        name, value = self._full_name(record["name"]), str(record["data"])
        self._records[str(record["id"])] = Row(name, record["type"], record["ttl"], value)
