"""Plans which certificates to sign, order and delete, and when. Pure.

Regardless of failures and manual retries, a name gets at most `ORDERS_PER_HOUR` orders in any
hour, and an order fails at most once: CAs rate-limit after five failures an hour.
"""

from collections.abc import Iterator
from datetime import datetime, timedelta

from msgspec import Struct
from msgspec.structs import replace

from manager.ingress.certificates.inventory import Inventory, digest, renewal_id
from manager.ingress.certificates.names import directory_of
from manager.state.view import View
from shoal.model.changes import Change, Delete, Event, Update
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.certificates import Certificate, CertificateOrder, Source
from shoal.model.objects import EPOCH, Service

ORDERS_PER_HOUR = 4
# The CA counts from the failure, which happens shortly after the stored time.
_LIMIT_WINDOW = timedelta(minutes=65)
_DAY = timedelta(days=1)

# Seconds after the first, second, ... failure in a row; the last one repeats.
CHECK_DELAYS = (1, 10, 30, 60, 300)
UNAVAILABLE_DELAYS = (10, 60, 300, 900, 1800)
REFUSED_DELAYS = (120, 360, 1200, 3600, 3600, 3 * 3600, 6 * 3600)


class CertificatePlan(Struct, frozen=True, kw_only=True):
    """Due certificate work: store changes, domains to sign or order, and when to run next."""

    changes: tuple[Change, ...]
    sign: tuple[str, ...]
    order: tuple[str, ...]
    wake_at: datetime | None


def plan(inventory: Inventory, now: datetime) -> CertificatePlan:
    """Return the certificate work that is due; the most overdue orders come first."""
    to_order = {name for name in map(inventory.ordered_as, inventory.names) if name}
    due = {name: renewal_time(inventory, name, now) for name in to_order}
    orders = {
        name: max(at, next_try(inventory.orders.get(name), inventory.spec))
        for name, at in due.items()
    }
    signatures = dict(_signatures(inventory, now))
    changes = list(_clean_up(inventory, set(_due(due, now)), now))
    orphans = inventory.renewals.keys() - set(map(renewal_id, inventory.certificates))
    changes += [(Delete(inventory.renewals[key]), EPOCH) for key in sorted(orphans)]
    times = [*orders.values(), *signatures.values(), *(at for _, at in changes)]
    return CertificatePlan(
        changes=tuple(change for change, at in changes if at <= now),
        sign=_due(signatures, now),
        order=_due(orders, now),
        wake_at=min((at for at in times if at > now), default=None),
    )


def affects_plan(event: Event, _: View) -> bool:
    """Whether a change of a service, a certificate object or the settings needs a new plan."""
    match event.before, event.after:
        case Service() as before, Service() as after:
            return before.spec_version != after.spec_version or after.pending_delete
        case CertificateOrder() as earlier, CertificateOrder() as later:
            return later.retry_at < earlier.retry_at  # a user requested a retry
        case _:
            return not isinstance(event.object, CertificateOrder)


def renewal_time(inventory: Inventory, name: str, now: datetime) -> datetime:
    """Return when a name needs a new certificate from the configured CA."""
    directory = directory_of(inventory.spec)
    return max(
        (
            min(_replace_at(certificate, now), inventory.requested_renewal(certificate))
            for certificate in inventory.covering(name)
            if certificate.source is Source.OWN or certificate.directory == directory
        ),
        default=EPOCH,
    )


def next_try(order: CertificateOrder | None, spec: IngressSpec) -> datetime:
    """Return the earliest time at which an order may be retried."""
    if order is None or order.directory != directory_of(spec):
        return EPOCH
    times = [order.retry_after]
    if order.settings == settings_digest(spec):
        times.append(order.retry_at)
    if not order.url:
        times.append(next_placement(order))
    return max(times)


def has_failed(order: CertificateOrder, spec: IngressSpec, now: datetime) -> bool:
    """Whether an order's error counts. It does not once an attempt with new settings is due."""
    is_outdated = order.settings != settings_digest(spec) and next_try(order, spec) <= now
    return bool(order.error) and not is_outdated


def next_placement(order: CertificateOrder) -> datetime:
    """Return when the limit per hour allows a new order for the name."""
    is_limited = len(order.placed) >= ORDERS_PER_HOUR
    return order.placed[-ORDERS_PER_HOUR] + _LIMIT_WINDOW if is_limited else EPOCH


def delay_after(earlier_failures: int, delays: tuple[int, ...]) -> timedelta:
    return timedelta(seconds=delays[min(earlier_failures, len(delays) - 1)])


def settings_digest(spec: IngressSpec) -> str:
    return digest(spec.email, spec.acme_ca, spec.dns_hook)


def _replace_at(certificate: Certificate, now: datetime) -> datetime:
    lifetime = certificate.not_after - certificate.not_before
    # late, because the user will probably upload the next one
    if certificate.source is Source.OWN:
        return certificate.not_after - min(lifetime / 10, 7 * _DAY)
    due = certificate.not_after - lifetime / 3
    if certificate.updated_at > now:  # the clock has been set back
        return due
    # With a wrong clock a new certificate may look old; that must not cause repeated orders.
    return max(due, certificate.updated_at + min(lifetime / 3, 2 * _DAY))


def _due(times: dict[str, datetime], now: datetime) -> tuple[str, ...]:
    due = (name for name, at in times.items() if at <= now)
    return tuple(sorted(due, key=lambda name: (times[name], name)))


def _signatures(inventory: Inventory, now: datetime) -> Iterator[tuple[str, datetime]]:
    for name in inventory.names:
        served = inventory.served(name)
        if served is None:
            yield name, EPOCH
        elif served.source is Source.CLUSTER:
            yield name, _replace_at(served, now) if served.not_before <= now else EPOCH


def _clean_up(
    inventory: Inventory, due: set[str], now: datetime
) -> Iterator[tuple[Change, datetime]]:
    """Yield cleanups of certificates and orders, each with the time when it is due."""
    in_use = inventory.in_use()
    needed = {cert.id for name in inventory.names for cert in inventory.covering(name)}
    for certificate in inventory.certificates:
        if certificate.source is Source.CLUSTER:
            if certificate.id not in in_use:
                yield Delete(certificate), EPOCH
        elif not certificate.expired:
            yield Update(replace(certificate, expired=True)), certificate.not_after
        elif now < certificate.not_after:  # marked by a leader whose clock was wrong
            yield Update(replace(certificate, expired=False)), EPOCH
        elif certificate.source is Source.ACME and certificate.id not in needed:
            yield Delete(certificate), EPOCH
    for name, order in inventory.orders.items():
        # a backoff set by a wrong clock would block the renewal
        if order.updated_at > now + _DAY:
            yield Delete(order), EPOCH
        elif name not in due:
            yield Delete(order), max(order.updated_at, order.retry_after) + _DAY
