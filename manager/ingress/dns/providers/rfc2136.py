"""A name server that allows zone transfers and updates with one TSIG key."""

from collections.abc import Iterable, Iterator, Sequence
from functools import cached_property
from typing import Any, override

import dns.exception
import dns.rdatatype
from octodns.provider.plan import Plan
from octodns.record import Create, Delete, Record, Update
from octodns.zone import Zone
from octodns_bind import Rfc2136Provider

from manager.ingress.dns.providers.client import REQUEST_SECONDS, TEST_VALUE, Client, Row
from manager.ingress.dns.settings import parse_server
from manager.ingress.dns.zone_edits import OWNERS, Edit, merged
from shoal.model.formats.addresses import bracketed


class Rfc2136(Client):
    """Makes all edits in one transaction."""

    _outages = (OSError, EOFError, dns.exception.Timeout)

    @cached_property
    def _zone(self) -> Any:
        return Zone(f"{self._access.zone}.", [])

    @cached_property
    def _provider(self) -> Any:
        algorithm, name, secret = self._access.credential.split(":")
        host, port = parse_server(self._access.server)
        provider = Rfc2136Provider(
            "shoal",
            host,
            port,
            timeout=REQUEST_SECONDS,
            key_name=name,
            key_secret=secret,
            key_algorithm="hmac-md5.sig-alg.reg.int" if algorithm == "hmac-md5" else algorithm,
        )
        provider.SUPPORTS = {dns.rdatatype.to_text(kind) for kind in dns.rdatatype.RdataType}
        return provider

    @override
    def test(self) -> None:
        """Delete a value that does not exist."""
        self.read()
        self.write([Edit(f"{OWNERS}.{self._access.zone}", "TXT", (TEST_VALUE,), ())])

    @override
    def name_servers(self) -> tuple[str, ...]:
        primary, port = self._provider.host, self._provider.port
        known = (primary, parse_server(self._access.server)[0])
        others = (host for host in self._name_server_hosts() if host not in known)
        return (f"{bracketed(primary)}:{port}", *(f"{bracketed(h)}:53" for h in others))

    @override
    def _rows(self) -> Iterable[Row]:
        records = self._provider.zone_records(self._zone, False)
        return (Row(found.name, found._type, found.ttl, found.rdata) for found in records)

    @override
    def _write(self, edits: Sequence[Edit]) -> None:
        changes = [change for edit in merged(edits) for change in self._changes(edit)]
        self._provider.apply(Plan(self._zone, self._zone, changes, True))

    def _changes(self, edit: Edit) -> Iterator[Any]:
        if edit.kind != "TXT" and edit.old and edit.new:
            yield Update(self._record(edit, edit.old), self._record(edit, edit.new))
            return
        # Single values, so that those of another writer stay.
        if edit.removed:
            yield Delete(self._record(edit, edit.removed))
        if edit.added:
            yield Create(self._record(edit, edit.added))

    def _record(self, edit: Edit, values: Iterable[str]) -> Any:
        escaped = [value.replace(";", "\\;") for value in values]
        data: dict[str, Any] = {"type": edit.kind, "ttl": self._ttl_for(edit)}
        data |= {"value": escaped[0]} if edit.kind == "CNAME" else {"values": escaped}
        return Record.new(self._zone, self._label(edit.name), data, lenient=True)
