"""An admin's changes of DNS zones and their names. The leader writes the records afterwards."""

import shlex
from collections.abc import Callable, Iterable, Sequence
from datetime import timedelta

from msgspec.structs import replace

from manager.cluster_objects.store_writer import StoreWriter
from manager.ingress.dns.outside import DnsOutside, access_of
from manager.ingress.dns.settings import Access, check_address_url, parse_name
from manager.ingress.dns.status import wish_for
from manager.ingress.dns.zone_edits import OWNERS, is_within
from manager.ingress.dns.zone_jobs import Preview, Test
from manager.state.keyed_changes import delete, put
from manager.state.pauses import DNS_ZONES, why_paused
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.common.clock import Clock
from shoal.model.api.dns import AddedNames, NamesRequest, Provider, RemovalRequest
from shoal.model.backups.take_over import TAKE_OVER_COMMAND
from shoal.model.changes import Change, Delete, Group
from shoal.model.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound
from shoal.model.ingress.dns_records import DnsName, DnsZone, DnsZoneState

MAX_ZONES, MAX_NAMES = 50, 50
_NEEDS = {
    Provider.RFC2136: "The key must be allowed to transfer and to update the zone",
    Provider.CLOUDFLARE: "The token needs the permissions Zone:Read and DNS:Edit for the zone",
}


class DnsZones:
    """Connects zones, and adds and removes their names."""

    def __init__(
        self, writer: StoreWriter, view: View, outside: DnsOutside, sealer: Sealer, clock: Clock
    ) -> None:
        self._writer, self._view, self._outside = writer, view, outside
        self._sealer, self._clock = sealer, clock

    async def connect(self, access: Access) -> None:
        """Store a credential that can read and write the zone. A zone keeps its names."""
        if error := (await self._outside.call(access, Test())).error:
            needs = _NEEDS.get(Provider(access.provider), "The token must be allowed to write")
            raise FailedPrecondition(f"{error.rstrip('.')}. {needs}; nothing was stored")
        zone_id = DnsZone.id_for(access.zone)
        sealed = self._sealer.seal(access.credential.encode(), zone_id)

        def decide() -> Iterable[Change]:
            zone = self._view.keyed(DnsZone, access.zone)
            if zone is None and len(self._view.all_keyed(DnsZone)) >= MAX_ZONES:
                raise InvalidArgument(f"at most {MAX_ZONES} zones can be connected")
            zone = zone or DnsZone(
                id=zone_id, created_at=self._clock.now(), name=access.zone, provider=""
            )
            yield self._put(
                replace(
                    zone,
                    provider=access.provider,
                    server=access.server,
                    sealed_credential=sealed,
                )
            )

        await self._write(decide, "connect")

    async def disconnect(self, text: str) -> None:
        """Forget a zone and its credential. Its records stay, so visitors notice nothing."""
        name = parse_name(text)

        def decide() -> Iterable[Change]:
            yield Delete(self._zone(name))
            yield from delete(self._view, DnsZoneState, name)

        await self._write(decide, "disconnect")

    async def add(self, request: NamesRequest) -> AddedNames:
        """Add all of the names or none; they are first compared with the zones' records."""
        names = _parsed(request.names)
        if request.address_from:
            check_address_url(request.address_from)
        added = [
            DnsName(name=name, address_from=request.address_from, takes_over=request.take_over)
            for name in names
        ]
        replaced, refusals = list[str](), list[str]()
        for zone in self._with_names(added):
            job = Preview(replace(wish_for(self._view, zone), challenges={}))
            outcome = await self._outside.call(access_of(zone, self._sealer), job)
            if outcome.error:
                raise FailedPrecondition(f"{outcome.error.rstrip('.')}; nothing was added")
            refusals += (outcome.errors[name] for name in names if name in outcome.errors)
            for name in names:
                if not outcome.published.get(name):
                    replaced += outcome.present.get(name, ())
        if refusals:
            raise AlreadyExists("; ".join(refusals))
        await self._write(lambda: map(self._put, self._with_names(added)), "add")
        return AddedNames(names=tuple(names), replaced=tuple(replaced))

    async def remove(self, request: RemovalRequest) -> None:
        names = _parsed(request.names)

        def decide() -> Iterable[Change]:
            zones = self._view.all_keyed(DnsZone)
            if unknown := set(names) - {name.name for zone in zones for name in zone.names}:
                raise NotFound(
                    f"Shoal does not manage {', '.join(sorted(unknown))}: see `shoal dns ls`"
                )
            for zone in zones:
                if not any(name.name in names for name in zone.names):
                    continue
                if not request.keep_records:
                    self._check_not_paused(
                        zone, ". With --keep-records, Shoal only forgets names"
                    )
                kept = tuple(
                    replace(name, is_removed=True, takes_over=False)
                    if name.name in names
                    else name
                    for name in zone.names
                    if not (request.keep_records and name.name in names)
                )
                yield self._put(replace(zone, names=kept))

        await self._write(decide, "remove")

    async def pause(self, texts: Sequence[str], *, is_paused: bool) -> None:
        """Pause or resume these zones, or all."""
        names = list(dict.fromkeys(map(parse_name, texts)))

        def decide() -> Iterable[Change]:
            zones = [self._zone(name) for name in names] or self._view.all_keyed(DnsZone)
            if not zones:
                raise NotFound("no zone is connected: see `shoal dns connect --help`")
            if not is_paused and DNS_ZONES.holds(self._view):
                raise FailedPrecondition(
                    "this cluster was created from a backup, and the old one may still serve"
                    f" these names. Once it is gone, run `{TAKE_OVER_COMMAND}`"
                )
            for zone in zones:
                yield self._put(replace(zone, is_paused=is_paused, is_restored=False))

        await self._write(decide, "pause" if is_paused else "resume")

    def _zone(self, name: str) -> DnsZone:
        if (zone := self._view.keyed(DnsZone, name)) is None:
            raise NotFound(f"the zone {name} is not connected: see `shoal dns ls`")
        return zone

    def _zone_for(self, name: str) -> DnsZone:
        zones = [zone for zone in self._view.all_keyed(DnsZone) if is_within(name, zone.name)]
        if not zones:
            guess = shlex.quote(".".join(name.removeprefix("*.").split(".")[-2:]))
            raise FailedPrecondition(
                f"{name} is in no connected zone: first connect its zone, as in"
                f" `shoal dns connect {guess} --provider PROVIDER`"
            )
        if name.startswith((OWNERS, "_acme-challenge.")):
            raise InvalidArgument(f"{name} is reserved for Shoal's own TXT records")
        return max(zones, key=lambda z: (any(n.name == name for n in z.names), len(z.name)))

    def _with_names(self, added: Iterable[DnsName]) -> list[DnsZone]:
        zones: dict[str, DnsZone] = {}
        for new in added:
            found = self._zone_for(new.name)
            self._check_not_paused(found)
            zone = zones.get(found.name, found)
            names = [*(name for name in zone.names if name.name != new.name), new]
            if len(names) > MAX_NAMES:
                raise InvalidArgument(
                    f"a zone can have {MAX_NAMES} names: use a wildcard, or CNAME records"
                )
            zones[zone.name] = replace(zone, names=tuple(sorted(names, key=lambda n: n.name)))
        return list(zones.values())

    def _check_not_paused(self, zone: DnsZone, advice: str = "") -> None:
        if paused := why_paused(self._view, zone):
            raise FailedPrecondition(f"changes of {zone.name} are {paused}{advice}")

    def _put(self, zone: DnsZone) -> Change:
        """`updated_at` identifies the settings, so it grows whatever the clock does."""
        now = max(self._clock.now(), zone.updated_at + timedelta(microseconds=1))
        return put(self._view, replace(zone, updated_at=now))

    async def _write(self, decide: Callable[[], Iterable[Change]], reason: str) -> None:
        await self._writer.write(lambda: (Group(tuple(decide()), reason), None))


def _parsed(texts: Sequence[str]) -> list[str]:
    if not 0 < len(texts) <= MAX_NAMES:
        raise InvalidArgument(f"give between 1 and {MAX_NAMES} names")
    return list(dict.fromkeys(map(parse_name, texts)))
