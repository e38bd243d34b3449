"""The leader's controller for DNS records: chooses addresses, and keeps each zone in step."""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from datetime import datetime, timedelta
from functools import partial

import structlog
from msgspec import Struct
from msgspec.structs import replace

from manager.ingress.dns import addresses, pauses
from manager.ingress.dns.outside import DnsOutside, access_of
from manager.ingress.dns.status import wish_for
from manager.ingress.dns.zone_edits import Wish
from manager.ingress.dns.zone_jobs import Outcome, Sync
from manager.ingress.dns.zones import managed_names, state_of, stored_addresses
from manager.ingress.traefik_service import ingress_nodes
from manager.orchestration.controller_runner import Context
from manager.state.keyed_changes import put
from manager.state.pauses import why_paused
from manager.state.view import View, has_mesh, public_addresses_of
from manager.store.encryption import Sealer
from manager.store.memory import Memory
from shoal.common.aio.concurrent import run_all
from shoal.common.clock import Clock, monotonic
from shoal.common.error_text import printable
from shoal.model.changes import Change, Delete, Update
from shoal.model.ingress.dns_records import (
    DnsAddresses,
    DnsZone,
    DnsZoneState,
    Lookup,
    NodeAddress,
)
from shoal.model.objects import KeyedObject

_log = structlog.get_logger(__name__)

LOOKUP_SECONDS = 60.0
_FIRST_LOOKUP_SECONDS = 2.0
_TICK_SECONDS = 5.0
_SLOW_CALL_SECONDS = 10.0
_CHECK_SECONDS, _RECHECK_SECONDS = 20.0, 5.0
_CHECKS_AT_ONCE = 50
_REASON = "DNS records"


class _Attempt(Struct, frozen=True, kw_only=True):
    """The last call for a zone. Times are those of `monotonic`.

    Attributes:
        due: when the next call is due if nothing changes.
        not_before: the end of the provider's `Retry-After`, which a failover must await too.
        failures, failing_since: the calls in a row that a retry may fix, and their start.
        refused: the parts that the provider refused in the last call that reached them.
        has_errors: it failed, or found a conflict.
    """

    wish: Wish
    settings_at: datetime
    started: float = 0.0
    due: float = 0.0
    not_before: float = 0.0
    failures: int = 0
    failing_since: float = 0.0
    refused: tuple[str, ...] = ()
    has_errors: bool = False


class DnsRecords:
    """Maintains `DnsAddresses`, the zones' records, and `DnsZoneState`."""

    def __init__(
        self,
        memory: Memory,
        context: Context,
        outside: DnsOutside,
        ask_ingress: Callable[[str], Awaitable[str | None]],
        sealer: Sealer,
        clock: Clock,
    ) -> None:
        self._memory, self._commit, self._jobs = memory, context.commit, context.jobs
        self._outside, self._ask_ingress = outside, ask_ingress
        self._sealer, self._clock = sealer, clock
        self._standings: addresses.Standings = {}
        self._checks: dict[NodeAddress, bool] = {}
        self._checks_due: dict[NodeAddress, float] = {}
        self._lookups = dict(stored_addresses(memory).lookups)
        self._last_answers: dict[str, str] = {}
        self._lookups_due: dict[str, float] = {}
        self._attempts: dict[str, _Attempt] = {}
        self._settings: list[datetime] = []

    async def reconcile(self) -> float | None:
        self._retry_lookups_after_a_command()
        await self._commit.write_decided(_REASON, self._decide)
        zones = self._memory.all_keyed(DnsZone)
        active = {zone.name: zone for zone in zones if not why_paused(self._memory, zone)}
        for name in [*self._attempts]:
            if name not in active:
                del self._attempts[name]
                if name in self._jobs.running:
                    self._jobs.cancel(name)
        for zone in active.values():
            if zone.name in self._jobs.running and self._holds_up_failover(zone):
                self._jobs.cancel(zone.name)
            if zone.name not in self._jobs.running and self._is_due(zone):
                self._start_sync(zone)
        self._start_checks()
        self._start_lookups()
        times = [at for last in self._attempts.values() for at in (last.due, last.not_before)]
        times += [*self._lookups_due.values(), *self._checks_due.values()]
        waits = (wait for due in times if (wait := due - monotonic()) > 0)
        return min([_TICK_SECONDS, *waits]) if zones else None

    def _decide(self) -> Iterable[Change]:
        view, now = self._memory, self._clock.now()
        zones = {DnsZoneState.id_for(zone.name) for zone in view.all_keyed(DnsZone)}
        yield from (Delete(s) for s in view.all_keyed(DnsZoneState) if s.id not in zones)
        if not zones:
            self._standings = {}
            yield from map(Delete, view.all_keyed(DnsAddresses))
            return
        stored = stored_addresses(view)
        self._standings = addresses.observe(view, stored, self._checks, self._standings, now)
        new = addresses.choose(view, stored, self._standings, now)
        self._lookups = {url: got for url, got in self._lookups.items() if url in self._urls()}
        yield from _changed(view, stored, replace(new, lookups=dict(self._lookups)))

    def _start_checks(self) -> None:
        """Request port 80 of the ingress nodes. On a mesh, `nodes.mesh.reachability` does."""
        view = self._memory
        is_needed = bool(view.all_keyed(DnsZone)) and not has_mesh(view)
        entries = [
            NodeAddress(node.id, address)
            for node in (ingress_nodes(view) if is_needed else ())
            for address in public_addresses_of(view, node)
        ]
        self._checks = {
            entry: self._checks[entry] for entry in entries if entry in self._checks
        }
        self._checks_due = {entry: self._checks_due.get(entry, 0.0) for entry in entries}
        due = sorted((at, entry) for entry, at in self._checks_due.items() if at <= monotonic())
        if due:
            batch = [entry for _, entry in due[:_CHECKS_AT_ONCE]]
            self._jobs.start(("checks",), partial(self._check, batch))

    async def _check(self, entries: Iterable[NodeAddress]) -> None:
        async def check(entry: NodeAddress) -> None:
            self._checks[entry] = responds = bool(await self._ask_ingress(entry.address))
            pause = _CHECK_SECONDS if responds else _RECHECK_SECONDS
            self._checks_due[entry] = monotonic() + pause

        await run_all(check(entry) for entry in entries)

    def _urls(self) -> set[str]:
        return {name.address_from for _, name in managed_names(self._memory)} - {""}

    def _retry_lookups_after_a_command(self) -> None:
        """An admin who repeats `shoal dns add` must not get the error of the last time."""
        settings = [zone.updated_at for zone in self._memory.all_keyed(DnsZone)]
        if settings != self._settings:
            self._settings = settings
            for url in [url for url, got in self._lookups.items() if not got.address]:
                del self._lookups[url]
                self._lookups_due.pop(url, None)

    def _start_lookups(self) -> None:
        self._lookups_due = {url: self._lookups_due.get(url, 0.0) for url in self._urls()}
        self._last_answers = {u: a for u, a in self._last_answers.items() if u in self._urls()}
        for number, (url, due) in enumerate(sorted(self._lookups_due.items())):
            if due <= monotonic():  # a job's key is logged, and a URL may have a token
                self._jobs.start(("lookup", number), partial(self._look_up, url))

    async def _look_up(self, url: str) -> None:
        """Accept an address that the URL has returned twice in a row."""
        self._lookups_due[url] = monotonic() + LOOKUP_SECONDS
        answer = await self._outside.look_up(url)
        before, last = self._lookups.get(url, Lookup()), self._last_answers.get(url)
        self._last_answers[url] = answer.address
        if answer.address and answer.address == last:
            self._lookups[url] = answer
        elif answer.address and last and not before.address:
            self._lookups[url] = Lookup(error="its URL returns another IP address each time")
        else:
            self._lookups[url] = replace(before, error=answer.error)
        if answer.address and not last and not before.address:
            self._lookups_due[url] = monotonic() + _FIRST_LOOKUP_SECONDS

    def _holds_up_failover(self, zone: DnsZone) -> bool:
        """Whether the running call is slow, and publishes an address that has left since."""
        running = self._attempts[zone.name]
        if monotonic() < running.started + _SLOW_CALL_SECONDS:
            return False
        wanted = {name.name: name.addresses for name in wish_for(self._memory, zone).names}
        return any(
            wanted.get(name.name) and not set(name.addresses).issubset(wanted[name.name])
            for name in running.wish.names
        )

    def _is_due(self, zone: DnsZone) -> bool:
        last = self._attempts.get(zone.name)
        if last is None or last.settings_at != zone.updated_at:
            return True
        if monotonic() < last.not_before:
            return False
        is_changed = _intent(last.wish) != _intent(wish_for(self._memory, zone))
        return is_changed or last.due <= monotonic()

    def _start_sync(self, zone: DnsZone) -> None:
        wish, last = wish_for(self._memory, zone), self._attempts.get(zone.name)
        if last is None or last.settings_at != zone.updated_at:
            attempt = _Attempt(wish=wish, settings_at=zone.updated_at)
        else:  # a failover gets quick retries, however long the zone has been failing
            failures = last.failures if _addresses(last.wish) == _addresses(wish) else 0
            attempt = replace(last, wish=wish, due=0.0, failures=failures)
        self._attempts[zone.name] = attempt = replace(attempt, started=monotonic())
        self._jobs.start(zone.name, partial(self._sync, zone, attempt))

    async def _sync(self, zone: DnsZone, attempt: _Attempt) -> None:
        job = Sync(attempt.wish, attempt.refused)
        outcome = await self._outside.call(access_of(zone, self._sealer), job)
        after = partial(_after_sync, self._memory, zone, outcome, self._clock.now())
        await self._commit.write_decided(_REASON, after)
        reason = outcome.error or next(iter(outcome.errors.values()), "")
        if reason and not attempt.has_errors:
            _log.warning("DNS records not written", zone=zone.name, reason=reason)
        attempt = replace(attempt, has_errors=bool(reason))
        self._attempts[zone.name] = self._rescheduled(zone, attempt, outcome)

    def _rescheduled(self, zone: DnsZone, attempt: _Attempt, outcome: Outcome) -> _Attempt:
        now = monotonic()
        zones = sum(
            other.provider == zone.provider for other in self._memory.all_keyed(DnsZone)
        )
        if not outcome.error and not outcome.refused:
            due = now + pauses.usual_pause(zone.provider, zones)
            return replace(attempt, due=due, failures=0, refused=())
        since = attempt.failing_since if attempt.failures else now
        pause = pauses.retry_pause(
            zone.provider,
            zones,
            failures=attempt.failures + 1,
            failing_seconds=now - since,
            refused_again=len({*outcome.refused} & {*attempt.refused}),
        )
        return replace(
            attempt,
            due=now + pause,
            not_before=now + outcome.retry_after,
            failures=attempt.failures + 1,
            failing_since=since,
            refused=attempt.refused if outcome.error else outcome.refused,
        )


def _addresses(wish: Wish) -> object:
    return [(name.name, name.addresses) for name in wish.names if not name.is_removed]


def _intent(wish: Wish) -> object:
    """Return the part of a wish that a call does not change."""
    return _addresses(wish), wish.challenges, wish.incarnation


def _changed(view: View, before: KeyedObject, after: KeyedObject) -> list[Change]:
    return [put(view, after)] if after != before else []


def _after_sync(view: View, called: DnsZone, outcome: Outcome, now: datetime) -> list[Change]:
    """Store the outcome, and end the take-overs and removals that it has completed."""
    zone = view.keyed(DnsZone, called.name)
    if zone is None:
        return []
    before = state_of(view, zone)
    has_failed = bool(outcome.error or outcome.errors)
    state = replace(
        before,
        settings_at=called.updated_at,
        error=printable(outcome.error),
        errors={key: printable(error) for key, error in outcome.errors.items()},
        failing_since=(before.failing_since or now) if has_failed else None,
    )
    if outcome.error:
        return _changed(view, before, state)
    state = replace(
        state,
        published=outcome.published,
        ttl=outcome.ttl,
        cached_until=_cached_until(before, outcome.published, now),
        challenges=outcome.challenges,
        name_servers=outcome.name_servers,
    )
    done = {name for name in called.names if name.name not in outcome.errors}
    names = tuple(
        replace(name, takes_over=False)
        if name in done and name.name in state.published
        else name
        for name in zone.names
        if not (name in done and name.is_removed)
    )
    changes = _changed(view, before, state)
    return [*changes, Update(replace(zone, names=names))] if names != zone.names else changes


def _cached_until(
    before: DnsZoneState, published: Mapping[str, tuple[str, ...]], now: datetime
) -> dict[str, datetime]:
    withdrawn = (
        address
        for name, old in before.published.items()
        for address in old
        if address not in published.get(name, ())
    )
    cached = {address: until for address, until in before.cached_until.items() if until > now}
    return cached | dict.fromkeys(withdrawn, now + timedelta(seconds=before.ttl))
