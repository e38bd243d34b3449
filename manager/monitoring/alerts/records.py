"""Computes the store changes that persist a `Tracker`'s alerts. Pure."""

from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime

from msgspec.structs import replace

from manager.store import activity_log, keys
from manager.view import View
from shoal.model.alerts import Alert, AlertChannel, AlertSilence
from shoal.model.audit import SHOAL, Entry
from shoal.model.changes import Create, Delete, Group, Record, Update

KEPT_RESOLVED = 100


def saving(view: View, alerts: Iterable[Alert]) -> Iterator[Group]:
    """Yield store changes for new or changed alerts, with activity log entries."""
    for alert in alerts:
        stored = view.keyed(Alert, alert.name)
        records = [] if stored else [_entry(alert, "fire", alert.created_at)]
        if alert.resolved_at and not (stored and stored.resolved_at):
            records.append(_entry(alert, "resolve", alert.resolved_at))
        if stored is None:
            yield Group((Create(alert),), records=tuple(records))
        elif (new := replace(alert, version=stored.version, guard=stored.guard)) != stored:
            yield Group((Update(new),), records=tuple(records))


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
            yield Group((Update(replace(channel, error=error)),))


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
