"""Rebuilds the steps of a stored rollout from its version and the current services. Pure."""

from collections.abc import Iterator

from msgspec.structs import replace

from manager.apps.compose.app_spec import Condition, Dependency
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.rollout.logins import open_logins
from manager.control.credentials import seal_registry_auth
from manager.orchestration.orchestrator.readiness import update_state
from manager.orchestration.orchestrator.update_rules import ROLLBACK_STATES
from manager.store.encryption import Sealer
from manager.view import View
from shoal.model.apps.names import KEY_LABEL
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.versions import AppVersion
from shoal.model.objects import Service
from shoal.model.rollouts import UNWRITTEN, AppRollout, Phase, StepState, StoredStep
from shoal.model.spec.service import ServiceSpec
from shoal.model.stack_labels import APP_LABEL


def resumed_steps(
    view: View, sealer: Sealer, rollout: AppRollout, version: AppVersion
) -> Iterator[tuple[ServiceStep, StepState]]:
    """Yield each service's step, and how far it is."""
    logins = open_logins(sealer, rollout)
    for name, stored in rollout.services.items():
        action = Action(stored.action)
        before = _before(view, rollout.app, name, stored)
        spec = version.services.get(name) if rollout.is_last_version else None
        if before is not None:
            auth = seal_registry_auth(sealer, before.id, logins.old.get(name, ""), before.spec)
            before = replace(before, registry_auth=auth)
        is_kept = (
            action is Action.KEEP and before is not None and is_same_spec(spec, before.spec)
        )
        if spec is None or is_kept:  # it is removed, or kept as it is
            spec = before.spec if before is not None else _stand_in(rollout.app, name, stored)
        step = ServiceStep(
            action=action,
            spec=spec,
            before=before,
            depends_on=tuple(
                Dependency(service=other, condition=Condition(condition), required=required)
                for other, condition, required in stored.depends_on
            ),
            credentials=logins.new.get(name, ""),
        )
        is_behind = stored.now.phase in UNWRITTEN and _was_updated(view, step, stored)
        yield (
            step,
            StepState(phase=Phase.WATCHING, state="Updating") if is_behind else stored.now,
        )


def _before(view: View, app: str, name: str, stored: StoredStep) -> Service | None:
    """Return the service with the spec that it had at planning time, if that is known."""
    if stored.service_id is None:
        return None
    service = view.service(stored.service_id)
    if service is None:
        return Service(id=stored.service_id, spec=_stand_in(app, name, stored))
    is_updated = stored.action == Action.UPDATE and service.spec_version != stored.spec_version
    if is_updated and service.previous_spec is not None:
        return replace(service, spec=service.previous_spec)
    return service


def _stand_in(app: str, name: str, stored: StoredStep) -> ServiceSpec:
    """Return a spec that only names a service which no longer exists."""
    return ServiceSpec(name=name, labels={APP_LABEL: app, KEY_LABEL: stored.key})


def _was_updated(view: View, step: ServiceStep, stored: StoredStep) -> bool:
    """Whether a leader wrote the spec, but was lost before it had stored the new phase."""
    service = view.service_named(step.spec.name)
    if step.action is not Action.UPDATE or service is None:
        return False
    writes = service.spec_version - stored.spec_version
    # A single write that rolls back has undone an earlier update, not this one.
    is_undone = writes > 1 and update_state(service) in ROLLBACK_STATES
    return (writes != 0 and service.spec == step.spec) or (
        is_undone and not stored.is_overridden
    )
