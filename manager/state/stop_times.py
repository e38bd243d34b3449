"""How long a task may take to stop, as every wait for one counts it. Pure."""

from datetime import timedelta

from manager.state.sidecars import linked_services
from manager.state.view import View
from shoal.model.defaults import longest_stop_time
from shoal.model.sidecars import is_sidecar
from shoal.model.spec.service import ServiceSpec

_MARGIN = timedelta(seconds=45)
"""The time for SIGKILL to take effect, and for a busy agent to report the exit."""


def stop_time(view: View, spec: ServiceSpec) -> timedelta:
    """Return the time until a task is killed, including the sidecars that stop before it."""
    linked = linked_services(view, spec) if view.sidecars_of(spec.name) else ()
    sidecars = (service.spec for service in linked if is_sidecar(service.spec))
    return sum(map(longest_stop_time, sidecars), longest_stop_time(spec))


def stop_limit(view: View, spec: ServiceSpec) -> timedelta:
    """Return the time after which a task that has not reported its end is overdue."""
    return stop_time(view, spec) + _MARGIN
