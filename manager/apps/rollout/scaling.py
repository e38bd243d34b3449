"""Lets an update, a rollout and a canary go on while their service is scaled. Pure.

Any other change by a client overrides the step that a rollout has yet to write.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from manager.apps.history.versions import running_rollout
from manager.orchestration.tasks.readiness import IN_PROGRESS, PAUSED, update_state
from manager.state.view import View
from shoal.model.apps.scale import is_same_spec, with_chosen_scale, with_scale_of
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.autoscaling.settings import MANUAL_LABEL
from shoal.model.canary.records import Canary
from shoal.model.changes import Change, Update
from shoal.model.objects import Service
from shoal.model.rollouts import OVERRIDDEN, UNWRITTEN


def overriding(
    view: View, before: Service, after: Service, *, is_from_file: bool = False
) -> Iterator[Change]:
    """Yield the change that keeps a waiting update from reverting a client's write.

    A stack file asks for its spec even if the service has that already.
    """
    name, rollout = before.spec.name, running_rollout(view, app_of(before.spec.labels))
    if rollout is None or (step := rollout.services.get(name)) is None:
        return
    is_waiting = step.action == "update" and step.now.phase in UNWRITTEN
    is_request = is_from_file or not is_same_spec(before.spec, after.spec)
    if is_waiting and is_request and not step.is_overridden:
        step = replace(step, spec_version=OVERRIDDEN)
        yield Update(replace(rollout, services={**rollout.services, name: step}))


def was_written(view: View, service: Service) -> bool:
    """Whether the service has changed during its app's running rollout."""
    rollout = running_rollout(view, app_of(service.spec.labels))
    step = rollout.services.get(service.spec.name) if rollout is not None else None
    return step is not None and step.spec_version != service.spec_version


def still_updating(view: View, before: Service, scaled: Service) -> Service:
    """Return the scaled service with the progress and the old spec of its unfinished update."""
    if not was_written(view, before) and update_state(before) not in (*IN_PROGRESS, *PAUSED):
        return scaled
    progress, previous = before.update, before.previous_spec
    if progress is not None and progress.spec_version == before.spec_version:
        progress = replace(progress, spec_version=scaled.spec_version)
    return replace(
        scaled,
        update=progress,
        update_status=before.update_status,
        previous_spec=previous and with_chosen_scale(previous, scaled.spec),
        previous_spec_version=before.previous_spec_version,
    )


def scaled_rollout(view: View, before: Service, scaled: Service) -> Iterator[Change]:
    """Yield the changes that give the rollout the replicas, and hide the write from it.

    A write that also restarts the service stays visible, as a restart alone does.
    """
    name = before.spec.name
    writes = 0 if _restarts(before, scaled) else scaled.spec_version - before.spec_version
    if (rollout := running_rollout(view, app_of(before.spec.labels))) is None:
        return
    version = view.keyed(AppVersion, f"{rollout.app}/{rollout.app_version}")
    if version is not None and (spec := version.services.get(name)) is not None:
        services = {**version.services, name: with_chosen_scale(spec, scaled.spec)}
        yield Update(replace(version, services=services))
    if (step := rollout.services.get(name)) is not None:
        planned = OVERRIDDEN if step.is_overridden else step.spec_version + writes
        step = replace(step, spec_version=planned, keeps_scale=True)
        yield Update(replace(rollout, services={**rollout.services, name: step}))
    if (canary := view.keyed(Canary, before.id)) is not None and not canary.has_ended:
        yield Update(replace(canary, spec_version=canary.spec_version + writes))


def client_update(
    view: View, before: Service, after: Service, *, is_from_file: bool
) -> tuple[Change, ...]:
    """Return the changes of an Engine API update. Scaling leaves the app's rollout alone."""
    old, new = before.spec, after.spec
    is_scale = old.mode != new.mode or (MANUAL_LABEL in old.labels) != (
        MANUAL_LABEL in new.labels
    )
    is_scale &= not is_from_file and is_same_spec(old, new)
    if not (is_scale and running_rollout(view, app_of(old.labels))):
        return Update(after), *overriding(view, before, after, is_from_file=is_from_file)
    if not _restarts(before, after):
        after = still_updating(view, before, replace(after, spec=with_scale_of(old, new)))
    return Update(after), *scaled_rollout(view, before, after)


def _restarts(before: Service, after: Service) -> bool:
    return before.spec.task_template.force_update != after.spec.task_template.force_update
