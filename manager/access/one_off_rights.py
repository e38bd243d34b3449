"""A one-off task needs the right to change the service that it copies. Pure."""

from collections.abc import Sequence

from manager.view import View
from shoal.model.apps.lifecycle import OneOff
from shoal.model.changes import Change, Create, Update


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
