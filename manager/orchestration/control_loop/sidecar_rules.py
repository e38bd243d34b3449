"""Wake rules for services that share namespaces: a change to one wakes the others."""

from collections.abc import Sequence

from manager.state.sidecars import linked_services, shares_namespaces
from manager.state.view import View
from shoal.model.changes import Event
from shoal.model.objects import Service, Task


def affected_services(event: Event, view: View) -> Sequence[str]:
    """Return the services that share namespaces with the changed service or task."""
    if not isinstance(event.object, Service | Task):
        return ()
    changed = event.object
    spec = changed.service_spec if isinstance(changed, Task) else changed.spec
    if not shares_namespaces(view, spec) or _progress(event.before) == _progress(event.after):
        return ()
    return [service.id for service in linked_services(view, spec)]


def _progress(stored: object) -> object:
    match stored:
        case Task():
            return stored.status.state, stored.desired_state, stored.moves, stored.status.err
        case Service():
            return stored.spec_version
        case _:
            return None
