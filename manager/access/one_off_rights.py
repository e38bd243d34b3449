"""A one-off task needs the right to change the service that it copies. Pure."""

from collections.abc import Sequence

from manager.view import View
from shoal.model.apps.lifecycle import RUN_OF_LABEL, OneOff, is_one_off
from shoal.model.changes import Change, Create, Update
from shoal.model.errors import PermissionDenied
from shoal.model.objects import Service


def with_origins(view: View, changes: Sequence[Change]) -> Sequence[Change]:
    """Return the changes to check: a new run counts as a write of its origin.

    So a deployer may run a service that has secrets, but not one that has privileges. Only the
    route for runs creates a `OneOff`, and it adds nothing but a command, a user and variables.
    """
    origins = {
        change.object.id.partition("/")[2]: Update(origin)
        for change in changes
        if isinstance(change, Create) and isinstance(change.object, OneOff)
        if (origin := view.service(change.object.origin)) is not None
    }
    return [origins.get(change.object.id, change) for change in changes] if origins else changes


def check_not_disguised(before: Service | None, service: Service) -> None:
    """Refuse the label of a run, which hides a service from its app's status and backups."""
    if is_one_off(service.spec.labels) and not (before and is_one_off(before.spec.labels)):
        raise PermissionDenied(
            f"service {service.spec.name}: remove the label {RUN_OF_LABEL}, which only"
            " `shoal run` sets"
        )
