"""What the clients of all providers share."""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from ipaddress import ip_address
from typing import ClassVar, NamedTuple

from manager.ingress.dns.providers.timer import Timer
from manager.ingress.dns.settings import Access
from manager.ingress.dns.zone_edits import OWNERS, Edit, RecordSet
from manager.ingress.dns.zone_jobs import ProviderFailed, ProviderUnavailable
from shoal.common.masked_text import TextMask
from shoal.model.formats.addresses import bracketed, is_ip_address
from shoal.model.ingress.dns_records import TTL_SECONDS

REQUEST_SECONDS = 10
TEST_VALUE = "a test of the right to write"
_SIGNATURES = ("RRSIG", "NSEC", "NSEC3")
_MAX_ERROR = 300
_MAX_STRING = 255


class Row(NamedTuple):
    """A record with its full name, and its value as the provider spells it."""

    name: str
    kind: str
    ttl: int
    value: str


class Client:
    """A `ZoneClient`. A subclass lists the zone's records as rows, and makes edits."""

    _outages: ClassVar[tuple[type[Exception], ...]] = (OSError, EOFError)

    def __init__(self, access: Access, timer: Timer) -> None:
        self._access, self._timer = access, timer
        self._sets: dict[tuple[str, str], RecordSet] = {}
        self._spellings: dict[tuple[str, str, str], str] = {}
        self.ttl = TTL_SECONDS

    def read(self) -> list[RecordSet]:
        rows: defaultdict[tuple[str, str], list[Row]] = defaultdict(list)
        with self._calling("read"):
            for row in self._rows():
                if row.kind not in _SIGNATURES:
                    rows[row.name.lower().removesuffix("."), row.kind].append(row)
        self._sets, self._spellings = {}, {}
        for (name, kind), found in rows.items():
            values = {plain(kind, row.value): row.value for row in found}
            self._spellings |= {(name, kind, value): raw for value, raw in values.items()}
            # Some providers have a TTL for each record, and any wrong one must be corrected.
            ttl = next((row.ttl for row in found if row.ttl not in (0, self.ttl)), found[0].ttl)
            self._sets[name, kind] = RecordSet(name, kind, tuple(sorted(values)), ttl)
        return list(self._sets.values())

    def write(self, edits: Sequence[Edit]) -> None:
        with self._calling("change"):
            self._write(edits)

    def test(self) -> None:
        """Write a record and delete it again."""
        self.read()
        name = f"{OWNERS}-test.{self._access.zone}"
        if (name, "TXT") not in self._sets:
            self.write([Edit(name, "TXT", (), (TEST_VALUE,))])
            self.read()
        self.write([Edit(name, "TXT", (TEST_VALUE,), ())])

    def name_servers(self) -> tuple[str, ...]:
        return tuple(f"{bracketed(host)}:53" for host in self._name_server_hosts())

    def pause(self) -> None:
        self._timer.sleep(1)

    def _rows(self) -> Iterable[Row]:
        raise NotImplementedError

    def _write(self, edits: Sequence[Edit]) -> None:
        raise NotImplementedError

    def _name_server_hosts(self) -> Iterator[str]:
        """Yield the hosts of the NS records; by IP address if the zone has it."""
        for host in self._values(self._access.zone, "NS"):
            name = host.lower().removesuffix(".")
            yield from self._values(name, "A") or self._values(name, "AAAA") or (name,)

    def _values(self, name: str, kind: str) -> tuple[str, ...]:
        return found.values if (found := self._sets.get((name, kind))) else ()

    def _ttl_for(self, edit: Edit) -> int:
        """A TXT set keeps its TTL, because it may have values of others."""
        shared = self._sets.get((edit.name, "TXT")) if edit.kind == "TXT" else None
        return shared.ttl if shared else self.ttl

    def _spelled(self, edit: Edit, value: str) -> str:
        """Return a value as in a zone file; one that was read, exactly as it was read."""
        if (known := self._spellings.get((edit.name, edit.kind, value))) is not None:
            return known
        if edit.kind != "TXT":
            return value
        starts = range(0, len(value), _MAX_STRING)
        return " ".join(f'"{value[start : start + _MAX_STRING]}"' for start in starts)

    def _label(self, name: str) -> str:
        """Return a name relative to the zone; "" for the zone itself."""
        return name.removesuffix(self._access.zone).removesuffix(".")

    def _full_name(self, label: str) -> str:
        return self._access.zone if label in ("", "@") else f"{label}.{self._access.zone}"

    def _unknown_zone(self) -> LookupError:
        return LookupError(f"it lists no zone {self._access.zone} for this token")

    @contextmanager
    def _calling(self, verb: str) -> Iterator[None]:
        access = self._access
        try:
            yield
        except Exception as error:
            reason = " ".join(f"{str(error) or type(error).__name__}".split())
            secrets = (access.credential, access.credential.rpartition(":")[2])
            reason = TextMask(dict.fromkeys(secrets, "***"), everywhere=True).apply(reason)
            where = access.server or access.provider
            message = f"cannot {verb} {access.zone} at {where}: {reason[:_MAX_ERROR]}"
            if isinstance(error, ProviderUnavailable):
                raise ProviderUnavailable(message, error.retry_after) from error
            kind = ProviderUnavailable if isinstance(error, self._outages) else ProviderFailed
            raise kind(message) from error
        finally:
            self._timer.report_progress()


def plain(kind: str, value: str) -> str:
    """Return an IP address in its shortest form, and a TXT value without its quotes."""
    if kind == "AAAA" and is_ip_address(value):
        return str(ip_address(value))
    is_quoted = kind == "TXT" and re.fullmatch(r'".*"', value, re.DOTALL)
    return value[1:-1].replace('" "', "") if is_quoted else value
