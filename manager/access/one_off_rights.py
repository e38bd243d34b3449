"""A one-off task or a canary needs the right to change the service that it copies. Pure."""

from collections.abc import Iterator, Sequence

from manager.state.view import View
from shoal.model.apps.lifecycle import RUN_OF_LABEL, OneOff
from shoal.model.canary.records import CANDIDATE_OF_LABEL, Canary, CanaryPhase
from shoal.model.changes import Change, Create, Update
from shoal.model.errors import PermissionDenied
from shoal.model.ids import ServiceID
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec


def with_origins(view: View, changes: Sequence[Change]) -> Sequence[Change]:
    """Return the changes to check: a new or started run counts as a write of its origin.

    So a deployer may run a service that has secrets, but not one that has privileges. Only the
    route for runs creates a `OneOff`, and it adds nothing but a command, a user and variables.
    The same holds for a canary's candidate: its rollout has had the new spec admitted.
    """
    origins = {
        copy: Update(origin)
        for copy, identity in _copies(changes)
        if (origin := view.service(identity)) is not None
    }
    started = [Update(origin) for origin in _started(view, changes)]
    if not (origins or started):
        return changes
    return [*(origins.get(change.object.id, change) for change in changes), *started]


def _started(view: View, changes: Sequence[Change]) -> Iterator[Service]:
    """Yield the origins of the runs that are let start, which another user may have created."""
    for change in changes:
        if isinstance(run := change.object, OneOff) and run.may_start:
            before = view.keyed(OneOff, run.id.partition("/")[2])
            if before and not before.may_start and (origin := view.service(run.origin)):
                yield origin


def origin_spec(view: View, spec: ServiceSpec) -> ServiceSpec | None:
    """Return the spec of the service whose volumes and secrets a one-off task has."""
    origin = (
        view.service_named(spec.labels[RUN_OF_LABEL]) if RUN_OF_LABEL in spec.labels else None
    )
    return origin.spec if origin else None


def _copies(changes: Sequence[Change]) -> Iterator[tuple[str, ServiceID]]:
    """Yield the IDs of each temporary service that is written, and of its origin."""
    for change in changes:
        if isinstance(change, Create) and isinstance(change.object, OneOff):
            yield change.object.id.partition("/")[2], change.object.origin
        elif isinstance(change.object, Canary) and change.object.phase is CanaryPhase.STARTING:
            yield change.object.candidate, change.object.service_id


def check_not_disguised(before: Service | None, service: Service) -> None:
    """Refuse the labels that hide a service from its app's status and backups."""
    for label, command in ((RUN_OF_LABEL, "shoal run"), (CANDIDATE_OF_LABEL, "shoal deploy")):
        if label in service.spec.labels and not (before and label in before.spec.labels):
            raise PermissionDenied(
                f"service {service.spec.name}: remove the label {label}, which only"
                f" `{command}` sets"
            )
