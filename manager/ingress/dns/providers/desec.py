"""deSEC, which replaces any number of record sets in one transaction."""

from collections.abc import Iterable, Sequence
from functools import cached_property
from typing import Any, override

from octodns_desec import DesecAPI

from manager.ingress.dns.providers.api_session import ApiSession
from manager.ingress.dns.providers.client import Client, Row
from manager.ingress.dns.zone_edits import Edit, merged
from shoal.model.ingress.dns_records import TTL_SECONDS


class Desec(Client):
    """Each domain at deSEC has a minimum TTL of its own."""

    @cached_property
    def _api(self) -> Any:
        if self._access.server:
            DesecAPI.API_DOMAINS_URL = f"{self._access.server}/domains"
        api, session = DesecAPI(self._access.credential), ApiSession(self._timer)
        api._send_request = lambda url, method, **sent: session.request(
            method.upper(), url, **sent
        )
        for domain in api.get_domains():
            if domain["name"] == self._access.zone:
                self.ttl = max(TTL_SECONDS, domain["minimum_ttl"])
                return api
        raise self._unknown_zone()

    @override
    def _rows(self) -> Iterable[Row]:
        return (
            Row(self._full_name(found["subname"]), found["type"], found["ttl"], value)
            for found in self._api.get_rrset(self._access.zone)
            for value in found["records"]
        )

    @override
    def _write(self, edits: Sequence[Edit]) -> None:
        sets = [
            {
                "subname": self._label(edit.name),
                "type": edit.kind,
                "ttl": max(self.ttl, self._ttl_for(edit)),
                "records": [self._spelled(edit, value) for value in edit.new],
            }
            for edit in merged(edits)
        ]
        self._api.update_rrset(self._access.zone, sets)
