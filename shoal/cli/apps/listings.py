"""Prints how the services of an app stand, and what a deploy would change."""

from collections.abc import Iterable
from datetime import datetime

from shoal.cli.tables import print_table
from shoal.model.api.apps import PlannedChange, ServiceStatus

_UNITS = (("day", 86_400), ("hour", 3_600), ("minute", 60), ("second", 1))


def counted(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"


def ago(then: datetime, now: datetime) -> str:
    seconds = int((now - then).total_seconds())
    spans = (
        f"{counted(seconds // size, unit)} ago" for unit, size in _UNITS if seconds >= size
    )
    return next(spans, "just now")


def addresses(services: Iterable[ServiceStatus]) -> str:
    return ", ".join(address for each in services for address in (*each.urls, *each.ports))


def print_services(services: Iterable[ServiceStatus]) -> None:
    print_table(
        ("SERVICE", "REPLICAS", "STATE", "IMAGE", "ADDRESSES"),
        (
            (
                each.name,
                f"{each.running}/{each.desired}",
                each.state,
                each.image.partition("@")[0],
                addresses([each]),
            )
            for each in services
        ),
    )


def print_changes(changes: Iterable[PlannedChange]) -> None:
    rows = ((each.kind, each.name, each.action, _effects(each)) for each in changes)
    print_table(("KIND", "NAME", "ACTION", "DETAILS"), rows)


def _effects(change: PlannedChange) -> str:
    effects = [", ".join(change.fields)] if change.fields else []
    if change.restarts:
        effects.append(f"restarts {counted(change.restarts, 'task')}")
    if change.unplaced:
        effects.append(f"no room for {counted(change.unplaced, 'task')}: {change.reason}")
    effects += (f"would not start: {obstacle}" for obstacle in change.obstacles)
    return "; ".join(effects)
