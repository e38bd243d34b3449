"""Prints an app's service status and a deploy's planned changes."""

from collections.abc import Iterable

from shoal.cli.apps.canaries import state_text
from shoal.cli.tables import print_table
from shoal.model.api.apps import PlannedChange, ServiceStatus
from shoal.model.formats.wording import counted


def addresses(services: Iterable[ServiceStatus]) -> str:
    return ", ".join(
        address for service in services for address in (*service.urls, *service.ports)
    )


def print_services(services: Iterable[ServiceStatus]) -> None:
    print_table(
        ("SERVICE", "REPLICAS", "STATE", "IMAGE", "ADDRESSES"),
        (
            (
                service.name,
                f"{service.running}/{service.desired}",
                state_text(service),
                service.image.partition("@")[0],
                addresses([service]),
            )
            for service in services
        ),
    )


def print_changes(changes: Iterable[PlannedChange]) -> None:
    rows = ((change.kind, change.name, change.action, _effects(change)) for change in changes)
    print_table(("KIND", "NAME", "ACTION", "DETAILS"), rows)


def _effects(change: PlannedChange) -> str:
    effects = [", ".join(change.fields)] if change.fields else []
    if change.restarts:
        effects.append(f"restarts {counted(change.restarts, 'task')}")
    if change.unplaced:
        effects.append(f"no room for {counted(change.unplaced, 'task')}: {change.reason}")
    effects += (f"would not start: {obstacle}" for obstacle in change.obstacles)
    return "; ".join(effects)
