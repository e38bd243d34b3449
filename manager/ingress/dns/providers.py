"""Reads and writes zones through octoDNS's providers. Only the child process imports this.

Two parts of octoDNS are avoided. `plan()` deletes every record that it is not given, so plans
are built from Shoal's own edits. `populate()` parses every record, so one that it cannot parse
would block the zone; the providers' raw lists are read instead.
"""

import re
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from ipaddress import ip_address
from typing import Any, ClassVar

from octodns.provider.plan import Plan
from octodns.record import Create, Delete, Record, Update
from octodns.zone import Zone
from typing_extensions import override

from manager.ingress.dns.settings import Access, parse_server
from manager.ingress.dns.zone_edits import OWNERS, Edit, RecordSet, merged
from manager.ingress.dns.zone_jobs import ProviderFailed
from shoal.model.api.dns import Provider
from shoal.model.formats.addresses import is_ip_address
from shoal.model.ingress.dns_records import TTL_SECONDS

Row = tuple[str, str, int, str]
"""A record's full name, type, TTL and value."""

_REQUEST_SECONDS = 10
_SIGNATURES = ("RRSIG", "NSEC", "NSEC3")
_TEST_VALUE = "a test of the right to write"
_MAX_ERROR = 300


class Client:
    """A `ZoneClient`. Each subclass sets `_provider`, and lists its records as rows."""

    _is_atomic: ClassVar[bool] = False
    _provider: Any

    def __init__(self, access: Access) -> None:
        self._access = access
        self._zone = Zone(f"{access.zone}.", [])
        self._sets: dict[tuple[str, str], RecordSet] = {}
        self.ttl = TTL_SECONDS

    def read(self) -> list[RecordSet]:
        rows: defaultdict[tuple[str, str], list[Row]] = defaultdict(list)
        with self._calling("read"):
            self._provider = self._connect()  # a provider caches what it has read
            for row in self._rows():
                rows[row[0].lower().removesuffix("."), row[1]].append(row)
        self._sets = {
            (name, kind): RecordSet(
                name, kind, tuple(sorted(_plain(kind, row[3]) for row in found)), found[0][2]
            )
            for (name, kind), found in rows.items()
            if kind not in _SIGNATURES
        }
        return list(self._sets.values())

    def write(self, edits: Sequence[Edit]) -> None:
        with self._calling("change"):
            for step in [merged(edits)] if self._is_atomic else [[edit] for edit in edits]:
                changes = [change for edit in step for change in self._changes(edit)]
                self._provider.apply(Plan(self._zone, self._zone, changes, True))

    def test(self) -> None:
        """Write a record and delete it again."""
        self.read()
        name = f"{OWNERS}-test.{self._access.zone}"
        if (name, "TXT") not in self._sets:
            self.write([Edit(name, "TXT", (), (_TEST_VALUE,))])
            self.read()
        self.write([Edit(name, "TXT", (_TEST_VALUE,), ())])

    def name_servers(self) -> tuple[str, ...]:
        return tuple(f"{_bracketed(host)}:53" for host in self._name_server_hosts())

    def pause(self) -> None:
        time.sleep(1)

    def _connect(self) -> Any:
        raise NotImplementedError

    def _rows(self) -> Iterable[Row]:
        raise NotImplementedError

    def _name_server_hosts(self) -> Iterator[str]:
        """Yield the hosts of the NS records; by IP address if the zone has it."""
        for host in self._values(self._access.zone, "NS"):
            name = host.lower().removesuffix(".")
            yield from self._values(name, "A") or self._values(name, "AAAA") or (name,)

    def _values(self, name: str, kind: str) -> tuple[str, ...]:
        return found.values if (found := self._sets.get((name, kind))) else ()

    def _changes(self, edit: Edit) -> Iterator[Any]:
        old, new = self._record(edit, edit.old), self._record(edit, edit.new)
        yield Create(new) if old is None else Delete(old) if new is None else Update(old, new)

    def _record(self, edit: Edit, values: Iterable[str]) -> Any:
        if not (escaped := [value.replace(";", "\\;") for value in values]):
            return None
        shared = self._sets.get((edit.name, "TXT")) if edit.kind == "TXT" else None
        ttl = shared.ttl if shared else self.ttl  # the set may have values of others
        data = {"type": edit.kind, "ttl": ttl, "octodns": self._options(edit)}
        data |= {"value": escaped[0]} if edit.kind == "CNAME" else {"values": escaped}
        label = edit.name.removesuffix(self._access.zone).removesuffix(".")
        return Record.new(self._zone, label, data, lenient=True)

    def _options(self, _edit: Edit) -> dict[str, Any]:
        return {}

    def _listed(self, value_key: str) -> Iterator[Row]:
        """Yield the rows of a provider that names records relative to the zone."""
        zone = self._access.zone
        # These providers return nothing for an unknown zone, and some after an error too.
        if not (records := self._provider.zone_records(self._zone)):
            raise LookupError(f"it lists no zone {zone} for this token")
        for record in records:
            name = f"{record['name']}.{zone}" if record["name"] else zone
            yield name, record["type"], record["ttl"], str(record[value_key])

    @contextmanager
    def _calling(self, verb: str) -> Iterator[None]:
        access = self._access
        try:
            yield
        except Exception as error:
            reason = " ".join(f"{str(error) or type(error).__name__}".split())
            for secret in (access.credential, access.credential.rpartition(":")[2]):
                reason = reason.replace(secret, "***") if secret else reason
            where = access.server or access.provider
            raise ProviderFailed(
                f"cannot {verb} {access.zone} at {where}: {reason[:_MAX_ERROR]}"
            ) from error


class Rfc2136(Client):
    """A name server that allows zone transfers and updates with one TSIG key."""

    _is_atomic = True

    @override
    def _connect(self) -> Any:
        import dns.rdatatype
        from octodns_bind import Rfc2136Provider

        algorithm, name, secret = self._access.credential.split(":")
        host, port = parse_server(self._access.server)
        provider = Rfc2136Provider(
            "shoal",
            host,
            port,
            timeout=_REQUEST_SECONDS,
            key_name=name,
            key_secret=secret,
            key_algorithm="hmac-md5.sig-alg.reg.int" if algorithm == "hmac-md5" else algorithm,
        )
        provider.SUPPORTS = {dns.rdatatype.to_text(kind) for kind in dns.rdatatype.RdataType}
        return provider

    @override
    def _rows(self) -> Iterable[Row]:
        records = self._provider.zone_records(self._zone, False)
        return ((each.name, each._type, each.ttl, each.rdata) for each in records)

    @override
    def _changes(self, edit: Edit) -> Iterator[Any]:
        if edit.kind != "TXT":
            yield from super()._changes(edit)
            return
        # Single values, so that those of another writer stay.
        if removed := self._record(edit, set(edit.old) - set(edit.new)):
            yield Delete(removed)
        if added := self._record(edit, set(edit.new) - set(edit.old)):
            yield Create(added)

    @override
    def test(self) -> None:
        """Delete a value that does not exist."""
        self.read()
        self.write([Edit(f"{OWNERS}.{self._access.zone}", "TXT", (_TEST_VALUE,), ())])

    @override
    def name_servers(self) -> tuple[str, ...]:
        primary, port = self._provider.host, self._provider.port
        known = (primary, parse_server(self._access.server)[0])
        others = (host for host in self._name_server_hosts() if host not in known)
        return (f"{_bracketed(primary)}:{port}", *(f"{_bracketed(h)}:53" for h in others))


class Cloudflare(Client):
    """Keeps a name's proxy setting, comment and tags."""

    _raw: list[dict[str, Any]]

    @override
    def _connect(self) -> Any:
        from octodns_cloudflare import CloudflareProvider

        provider = CloudflareProvider(
            "shoal",
            token=self._access.credential,
            pagerules=False,
            min_ttl=TTL_SECONDS,
            retry_count=2,
            retry_period=2,
            timeout=_REQUEST_SECONDS,
            **({"api_url": self._access.server} if self._access.server else {}),
        )
        if self._zone.name not in provider.zones:
            raise LookupError(f"it lists no zone {self._access.zone} for this token")
        return provider

    @override
    def _rows(self) -> Iterable[Row]:
        provider = self._provider
        self._raw = list(provider.zone_records(self._zone))
        # An update parses all records that the provider lists.
        provider.SUPPORTS = {"A", "AAAA", "CNAME", "TXT"}
        provider._zone_records.clear()
        return (
            (r["name"], r["type"], 0 if r.get("proxied") else r["ttl"], r.get("content", ""))
            for r in self._raw
        )

    @override
    def _record(self, edit: Edit, values: Iterable[str]) -> Any:
        is_alias = edit.kind == "CNAME"
        return super()._record(edit, (f"{v}." if is_alias else v for v in values))

    @override
    def _options(self, edit: Edit) -> dict[str, Any]:
        kinds = ("TXT",) if edit.kind == "TXT" else ("A", "AAAA", "CNAME")
        old = [r for r in self._raw if r["name"].lower() == edit.name and r["type"] in kinds]
        keys = ("proxied", "comment", "tags")
        return {"cloudflare": {key: r[key] for r in old for key in keys if r.get(key)}}

    @override
    def _name_server_hosts(self) -> Iterator[str]:
        yield from self._provider.zones[self._zone.name]["name_servers"]


class Desec(Client):
    """Each domain at deSEC has a minimum TTL of its own."""

    _is_atomic = True

    @override
    def _connect(self) -> Any:
        from octodns_desec import DesecAPI, DesecProvider

        if self._access.server:
            DesecAPI.API_DOMAINS_URL = f"{self._access.server}/domains"
        token = self._access.credential
        provider = DesecProvider("shoal", token, 2, _REQUEST_SECONDS, backoff=1, max_sleep=5)
        for domain in provider.desec_api.get_domains():
            if domain["name"] == self._access.zone:
                self.ttl = max(TTL_SECONDS, domain["minimum_ttl"])
        return provider

    @override
    def _rows(self) -> Iterable[Row]:
        return self._listed("data")

    @override
    def write(self, edits: Sequence[Edit]) -> None:
        # The provider would send Unicode names, which the API refuses.
        Record.decoded_name = property(lambda record: record.name, lambda *_: None)
        self._zone.decoded_name = self._zone.name
        super().write(edits)


class DigitalOcean(Client):
    """Adds the new values of a set before it deletes the old ones."""

    @override
    def _connect(self) -> Any:
        from octodns_digitalocean import DigitalOceanProvider

        provider = DigitalOceanProvider("shoal", self._access.credential)
        provider._client.BASE = self._access.server or provider._client.BASE
        provider._apply_Update = self._update  # its own leaves the name without records
        return provider

    @override
    def _rows(self) -> Iterable[Row]:
        return self._listed("data")

    def _update(self, change: Any) -> None:
        provider, new, zone = self._provider, change.new, self._access.zone
        old = [
            record
            for record in provider.zone_records(self._zone)
            if (record["name"], record["type"]) == (new.name, new._type)
        ]
        present = {_plain(new._type, record["data"]) for record in old}
        for params in getattr(provider, f"_params_for_{new._type}")(new):
            if params["data"] not in present:
                provider._client.record_create(zone, params)
        removed = {v.replace("\\;", ";") for v in {*change.existing.values} - {*new.values}}
        for record in old:
            if _plain(new._type, record["data"]) in removed:
                provider._client.record_delete(zone, record["id"])
            elif record["ttl"] != new.ttl:
                path = f"/domains/{zone}/records/{record['id']}"
                provider._client._request(
                    "PATCH", path, data={"type": new._type, "ttl": new.ttl}
                )


class Hetzner(Client):
    """Uses the zones of Hetzner's Cloud API."""

    @override
    def _connect(self) -> Any:
        from hcloud import Client as CloudClient
        from octodns_hetzner import HetznerProvider

        token = self._access.credential
        provider = HetznerProvider("shoal", token, backend="hcloud")
        endpoint = {"api_endpoint": self._access.server} if self._access.server else {}
        provider._client._zones = CloudClient(token, timeout=_REQUEST_SECONDS, **endpoint).zones
        # Its own turns an error into an empty zone.
        provider._client._get_rrsets = lambda zone: zone.get_rrset_all()
        return provider

    @override
    def _rows(self) -> Iterable[Row]:
        return self._listed("value")


CLIENTS: dict[str, type[Client]] = {
    Provider.CLOUDFLARE: Cloudflare,
    Provider.DESEC: Desec,
    Provider.DIGITALOCEAN: DigitalOcean,
    Provider.HETZNER: Hetzner,
    Provider.RFC2136: Rfc2136,
}


def _plain(kind: str, value: str) -> str:
    """Return an IP address in its shortest form, and a TXT value without its quotes."""
    if kind == "AAAA" and is_ip_address(value):
        return str(ip_address(value))
    is_quoted = kind == "TXT" and re.fullmatch(r'".*"', value, re.DOTALL)
    return value[1:-1].replace('" "', "") if is_quoted else value


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host
