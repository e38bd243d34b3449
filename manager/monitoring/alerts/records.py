"""Computes the store changes that persist a `Tracker`'s alerts. Pure."""

from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.monitoring.alerts.rules import Tracker
from manager.state.keyed_changes import put
from manager.state.view import View
from manager.store import activity_log, keys
from shoal.model.access.audit import SHOAL, Entry
from shoal.model.changes import Delete, Group, Record, Update
from shoal.model.problems.alerts import (
    TIMERS_NAME,
    Alert,
    AlertChannel,
    AlertSilence,
    AlertTimers,
)

KEPT_RESOLVED = 100
_TIMERS_RENEWED, _TIMERS_TRUSTED = timedelta(minutes=1), timedelta(minutes=5)


def saving(view: View, alerts: Iterable[Alert]) -> Iterator[Group]:
    """Yield store changes for new or changed alerts, with activity log entries."""
    for alert in alerts:
        stored = view.keyed(Alert, alert.name)
        records = [] if stored else [_entry(alert, "fire", alert.created_at)]
        if alert.resolved_at and not (stored and stored.resolved_at):
            records.append(_entry(alert, "resolve", alert.resolved_at))
        if not stored or replace(alert, version=stored.version, guard=stored.guard) != stored:
            yield Group((put(view, alert),), records=tuple(records))


def recent_timers(view: View, now: datetime) -> AlertTimers | None:
    """Return the last leader's timers, unless nobody has watched their problems for long."""
    stored = view.keyed(AlertTimers, TIMERS_NAME)
    return stored if stored and abs(now - stored.updated_at) < _TIMERS_TRUSTED else None


def saving_timers(view: View, tracker: Tracker, now: datetime) -> Iterator[Group]:
    """Yield the change that stores the running timers, renews them, or deletes them."""
    stored = view.keyed(AlertTimers, TIMERS_NAME)
    if not tracker.appeared and not tracker.vanished:
        if stored is not None:
            yield Group((Delete(stored),))
    elif (
        stored is None
        or (stored.appeared, stored.vanished) != (tracker.appeared, tracker.vanished)
        or abs(now - stored.updated_at) >= _TIMERS_RENEWED
    ):
        timers = AlertTimers(
            id=AlertTimers.id_for(TIMERS_NAME),
            updated_at=now,
            appeared=tracker.appeared,
            vanished=tracker.vanished,
        )
        yield Group((put(view, timers),))


def tidying(
    view: View, in_use: Mapping[str, Alert], errors: Mapping[bytes, str], now: datetime
) -> Iterator[Group]:
    """Yield changes that delete old alerts and silences, and store channel errors.

    `errors` is keyed by the channel's encrypted spec.
    """
    over = [
        alert for alert in view.all_keyed(Alert) if alert.resolved_at and alert.id not in in_use
    ]
    for alert in sorted(over, key=lambda one: one.resolved_at or now)[:-KEPT_RESOLVED]:
        yield Group((Delete(alert),))
    for silence in view.all_keyed(AlertSilence):
        if silence.until <= now:
            yield Group((Delete(silence),))
    for channel in view.all_keyed(AlertChannel):
        if (error := errors.get(channel.sealed, channel.error)) != channel.error:
            since = channel.updated_at if channel.error else now
            yield Group((Update(replace(channel, error=error, updated_at=since)),))


def _entry(alert: Alert, action: str, time: datetime) -> Record:
    entry = Entry(
        time=time,
        caller=SHOAL,
        kind="alert",
        action=action,
        name=alert.name,
        detail=alert.title,
    )
    return activity_log.record_of(keys.EVENTS, entry, f"{alert.name}-{action}")
