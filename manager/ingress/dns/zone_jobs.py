"""The jobs of the child process, on any client of a zone. It always reads before it writes."""

from collections.abc import Collection, Mapping, Sequence
from typing import Protocol

from msgspec import Struct

from manager.ingress.dns.settings import Access
from manager.ingress.dns.zone_edits import Edit, RecordSet, Wish, ZonePlan, applied
from shoal.model.ingress.dns_records import TTL_SECONDS

_READS = 3


class ProviderFailed(Exception):
    """The provider refused a call or was not reached. The message has no credential."""


class ProviderUnavailable(ProviderFailed):
    """An outage or a rate limit, which no single name has caused.

    Attributes:
        retry_after: the seconds for which the provider wants no request.
    """

    def __init__(self, message: str, retry_after: float = 0.0) -> None:
        super().__init__(message)
        self.retry_after = retry_after


class ZoneClient(Protocol):
    """One zone at its provider. Its methods raise `ProviderFailed`."""

    @property
    def ttl(self) -> int:
        """The TTL of written records. It is known after `read`."""
        ...

    def read(self) -> Sequence[RecordSet]: ...

    def write(self, edits: Sequence[Edit]) -> None:
        """Make the edits in their order, or all at once. It needs an earlier `read`."""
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
    """Fulfils a wish. `suspects` is the last `Outcome.refused`: those are written last."""

    wish: Wish
    suspects: tuple[str, ...] = ()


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
        refused: the parts that were not written although nothing in the zone forbids it. The
            other `errors` are conflicts, which only an admin can end.
        retry_after: the seconds for which the provider wants no request.
        present: for `Preview`, each name's records as lines of a zone file.
        confirmed, behind: for `Poll`, the servers that answer with and without the value.
    """

    error: str = ""
    errors: Mapping[str, str] = {}
    refused: tuple[str, ...] = ()
    retry_after: float = 0.0
    published: Mapping[str, tuple[str, ...]] = {}
    challenges: tuple[str, ...] = ()
    ttl: int = TTL_SECONDS
    name_servers: tuple[str, ...] = ()
    present: Mapping[str, tuple[str, ...]] = {}
    confirmed: tuple[str, ...] = ()
    behind: tuple[str, ...] = ()


def failed(error: ProviderFailed) -> Outcome:
    wait = error.retry_after if isinstance(error, ProviderUnavailable) else 0.0
    return Outcome(error=str(error), retry_after=wait)


def preview(client: ZoneClient, wish: Wish) -> Outcome:
    plan = ZonePlan(client.read(), wish, client.ttl)
    present = {name.name: tuple(plan.present_lines(name.name)) for name in wish.names}
    return Outcome(errors=plan.errors, published=plan.published(), present=present)


def sync(client: ZoneClient, wish: Wish, suspects: Collection[str] = ()) -> Outcome:
    """Write what differs, and return what the provider shows afterwards."""
    records, errors = client.read(), dict[str, str]()
    if ZonePlan(records, wish, client.ttl).edits:
        records, errors = _read_back(client, wish, _write(client, wish, records, suspects))
    plan, refused = ZonePlan(records, wish, client.ttl), tuple(errors)
    if (failure := errors.pop("", None)) is not None:
        errors |= dict.fromkeys(wish.challenges or [f"_acme-challenge.{wish.zone}"], failure)
    return Outcome(
        errors=plan.errors | errors,
        refused=refused,
        published=plan.published(),
        challenges=plan.published_challenges(),
        ttl=client.ttl,
        name_servers=client.name_servers(),
    )


def _parts(wish: Wish) -> list[str]:
    return [*(name.name for name in wish.names), ""]


def _write(
    client: ZoneClient, wish: Wish, records: Sequence[RecordSet], suspects: Collection[str]
) -> dict[str, str]:
    """Return the errors by part. A name that the provider refuses holds up no other."""
    # Challenges copy the records of names, so they stay last.
    alone = [part for part in _parts(wish) if suspects and (part in suspects or not part)]
    together = [part for part in _parts(wish) if part not in alone]
    records, error = _try_parts(client, wish, records, together)
    if error:
        records, alone = client.read(), together + alone
    errors: dict[str, str] = {}
    for part in alone:
        if not part and errors and ZonePlan(records, wish, client.ttl, [part]).edits:
            records = client.read()  # a refused name may be half written
        records, error = _try_parts(client, wish, records, [part])
        if error:
            errors[part] = error
    return errors


def _try_parts(
    client: ZoneClient, wish: Wish, records: Sequence[RecordSet], parts: Collection[str]
) -> tuple[Sequence[RecordSet], str]:
    """Return the records after the write, or the old ones and why it was refused."""
    if edits := ZonePlan(records, wish, client.ttl, parts).edits:
        try:
            client.write(edits)
        except ProviderUnavailable:
            raise
        except ProviderFailed as error:
            return records, str(error)
    return applied(records, edits, client.ttl), ""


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
