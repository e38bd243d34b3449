"""Prints the autoscaling of services, for `shoal status` and `shoal ps`."""

from collections.abc import Iterable

from shoal.common.clock import SystemClock
from shoal.common.error_text import printable
from shoal.model.api.apps.status import ServiceStatus
from shoal.model.formats.wording import ago


def print_scaling(services: Iterable[ServiceStatus], *, changes: int = 0) -> None:
    """Print each autoscaled service's settings, and its last `changes`; 0 means all."""
    now = SystemClock().now()
    for service in services:
        if (scaling := service.scaling) is None:
            continue
        print(printable(f"{service.name}: autoscaling {scaling.summary}"))
        for event in () if scaling.manual else scaling.events[-changes:]:
            change = f"{event.before} -> {event.after} replicas"
            print(f"  {ago(event.time, now)}: {change}: {printable(event.reason)}")
