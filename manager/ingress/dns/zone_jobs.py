"""The jobs of the child process, on any client of a zone. It always reads before it writes."""

from collections.abc import Mapping, Sequence
from typing import Protocol

from msgspec import Struct

from manager.ingress.dns.settings import Access
from manager.ingress.dns.zone_edits import Edit, RecordSet, Wish, ZonePlan
from shoal.model.ingress.dns_records import TTL_SECONDS

_READS = 3


class ProviderFailed(Exception):
    """The provider refused a call or was not reached. The message has no credential."""


class ZoneClient(Protocol):
    """One zone at its provider. Its methods raise `ProviderFailed`."""

    @property
    def ttl(self) -> int:
        """The TTL of written records. It is known after `read`."""
        ...

    def read(self) -> Sequence[RecordSet]: ...

    def write(self, edits: Sequence[Edit]) -> None:
        """Make the edits in their order, or all at once."""
        ...

    def name_servers(self) -> tuple[str, ...]:
        """Return the servers that an authority may ask, each as `HOST:PORT`."""
        ...

    def pause(self) -> None:
        """Give the provider a moment to show a write."""
        ...


class Test(Struct, frozen=True, tag=True):
    """Checks that the credential can read and write the zone, and leaves it unchanged."""


class Preview(Struct, frozen=True, tag=True):
    """Finds the errors of a wish and the records that it would replace, without writing."""

    wish: Wish


class Sync(Struct, frozen=True, tag=True):
    """Fulfils a wish."""

    wish: Wish


class Poll(Struct, frozen=True, tag=True):
    """Asks name servers for a TXT value, until all have it or some seconds have passed."""

    name: str
    value: str
    servers: tuple[str, ...]


Job = Test | Preview | Sync | Poll


class Order(Struct, frozen=True):
    """The standard input of the child process."""

    access: Access
    job: Job


class Outcome(Struct, frozen=True, kw_only=True):
    """The standard output of the child process. Most fields are those of `DnsZoneState`.

    Attributes:
        present: for `Preview`, each name's records as lines of a zone file.
        confirmed, behind: for `Poll`, the servers that answer with and without the value.
    """

    error: str = ""
    errors: Mapping[str, str] = {}
    published: Mapping[str, tuple[str, ...]] = {}
    challenges: tuple[str, ...] = ()
    ttl: int = TTL_SECONDS
    name_servers: tuple[str, ...] = ()
    present: Mapping[str, tuple[str, ...]] = {}
    confirmed: tuple[str, ...] = ()
    behind: tuple[str, ...] = ()


def preview(client: ZoneClient, wish: Wish) -> Outcome:
    plan = ZonePlan(client.read(), wish, client.ttl)
    present = {name.name: tuple(plan.present_lines(name.name)) for name in wish.names}
    return Outcome(errors=plan.errors, published=plan.published(), present=present)


def sync(client: ZoneClient, wish: Wish) -> Outcome:
    """Write what differs, and return what the provider shows afterwards."""
    records, errors = client.read(), dict[str, str]()
    if edits := ZonePlan(records, wish, client.ttl).edits:
        try:
            client.write(edits)
        except ProviderFailed:
            errors = _write_each_part(client, wish)
        records, errors = _read_back(client, wish, errors)
    plan = ZonePlan(records, wish, client.ttl)
    if (failure := errors.pop("", None)) is not None:
        errors |= dict.fromkeys(wish.challenges or [f"_acme-challenge.{wish.zone}"], failure)
    return Outcome(
        errors=plan.errors | errors,
        published=plan.published(),
        challenges=plan.published_challenges(),
        ttl=client.ttl,
        name_servers=client.name_servers(),
    )


def _parts(wish: Wish) -> list[str]:
    return [*(name.name for name in wish.names), ""]


def _write_each_part(client: ZoneClient, wish: Wish) -> dict[str, str]:
    """One name that the provider refuses must not hold up the others."""
    errors, records = {}, client.read()
    for part in _parts(wish):
        if edits := ZonePlan(records, wish, client.ttl, [part]).edits:
            try:
                client.write(edits)
            except ProviderFailed as error:
                errors[part] = str(error)
            records = client.read()
    return errors


def _read_back(
    client: ZoneClient, wish: Wish, errors: Mapping[str, str]
) -> tuple[Sequence[RecordSet], dict[str, str]]:
    """Return the zone, and the errors of all parts that it does not show."""
    reads = 0
    while True:
        records, reads = client.read(), reads + 1
        missing = [p for p in _parts(wish) if ZonePlan(records, wish, client.ttl, [p]).edits]
        if reads == _READS or errors.keys() >= set(missing):
            unseen = "the provider accepted the change, but does not show it"
            return records, {part: errors.get(part, unseen) for part in missing}
        client.pause()
