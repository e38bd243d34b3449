"""Reads a rollout and its states from the records, and gives the states to store. Pure."""

from collections.abc import Iterator, Mapping
from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.apps.compose.app_spec import Condition, Dependency
from manager.apps.history.history_store import read_history
from manager.apps.history.source_history import SourceHistory
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.rollout.logins import open_logins
from manager.apps.rollout.member_turns import member_groups
from manager.apps.rollout.pace.at_once import replaced_at_once
from manager.apps.rollout.states import Rollout, States
from manager.apps.verdict.blame import blaming
from manager.cluster_objects.credentials import seal_registry_auth
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.apps.change_order import RolloutOrder, StepOrder
from shoal.model.apps.names import KEY_LABEL
from shoal.model.apps.one_shot import may_run_once
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.versions import AppVersion
from shoal.model.ids import IdSource, TaskID
from shoal.model.objects import Service
from shoal.model.rollouts import (
    AppRollout,
    Phase,
    RolloutTimers,
    StepState,
    StepTimers,
    StoredStep,
    Trouble,
)
from shoal.model.spec.service import ServiceSpec
from shoal.model.stack_labels import APP_LABEL

_MOVING = (Phase.CANARY, Phase.HELD, Phase.WATCHING)
"""The phases whose details the following manager derives itself."""


def load(
    view: View,
    sealer: Sealer,
    stored: AppRollout,
    version: AppVersion,
    epoch: int,
    now: datetime,
    ids: IdSource,
) -> tuple[Rollout, States]:
    """Return a stored rollout, and its states for the leader of `epoch`."""
    steps = {step.spec.name: step for step in _steps(view, sealer, stored, version)}
    states = {name: step.now for name, step in stored.services.items()}
    timers = view.keyed(RolloutTimers, stored.app)
    if timers is None or timers.rollout != stored.uid:
        timers = RolloutTimers(
            id=RolloutTimers.id_for(stored.app), rollout=stored.uid, epoch=epoch
        )
        if stored.is_rollback:
            waiting = [steps[name] for name in steps if states[name].phase is Phase.WAITING]
            sources = SourceHistory(view, sealer, read_history(view, stored.app))
            timers = replace(
                timers,
                at_once=tuple(sorted(replaced_at_once(view, sources, waiting, now, ids))),
            )
    elif timers.epoch != epoch:
        timers = replace(timers, epoch=epoch, taken_over_at=now)
    services = {
        name: _matching(view, timers.services.get(name), states[name], step.spec)
        for name, step in steps.items()
    }
    steps |= {name: replace(steps[name], is_at_once=True) for name in timers.at_once}
    rollout = Rollout(
        steps=steps,
        groups=member_groups(view, steps),
        timeout=timedelta(seconds=stored.timeout),
        began_at=stored.created_at,
        stored=stored,
    )
    return rollout, States(services=states, timers=replace(timers, services=services))


def with_states(stored: AppRollout, states: States) -> AppRollout:
    """Return the record with these states, unless only a detail that needs no write is new."""
    steps = dict(stored.services)
    for name, step in stored.services.items():
        now = states.services[name]
        if now.phase not in _MOVING or replace(now, detail=step.now.detail) != step.now:
            steps[name] = replace(step, now=now)
    return replace(stored.with_notes(states.notices), services=steps, is_held=states.is_held)


def _matching(
    view: View, timers: StepTimers | None, state: StepState, spec: ServiceSpec
) -> StepTimers:
    """Return the timers, completed from the state."""
    # COMPAT(stored 0.4): A leader before 0.5 stored no timers.
    timers = timers or StepTimers()
    if state.rolls_back_for and timers.rolls_back_for is None:
        task, message = view.task(TaskID(state.blamed_task)), state.rolls_back_for
        cause = blaming(view, task, message) if task else Trouble(message)
        timers = replace(timers, rolls_back_for=cause, watch=None)
    if state.phase in (Phase.WATCHING, Phase.SUCCEEDED) and timers.restarts is None:
        timers = replace(timers, is_cleared=True, may_convert=may_run_once(spec))
    return timers


def _steps(
    view: View, sealer: Sealer, rollout: AppRollout, version: AppVersion
) -> Iterator[ServiceStep]:
    logins, orders = open_logins(sealer, rollout), _orders(view, rollout)
    for name, stored in rollout.services.items():
        action = Action(stored.action)
        order = orders.get(name, StepOrder())
        before = _before(view, rollout.app, name, stored)
        if before is not None and order.old_spec is not None:
            before = replace(before, spec=order.old_spec)
        spec = version.services.get(name) if rollout.is_last_version else None
        if before is not None:
            auth = seal_registry_auth(sealer, before.id, logins.old.get(name, ""), before.spec)
            before = replace(before, registry_auth=auth)
        is_kept = (
            action is Action.KEEP and before is not None and is_same_spec(spec, before.spec)
        )
        if spec is None or is_kept:  # it is removed, or kept as it is
            spec = before.spec if before is not None else _stand_in(rollout.app, name, stored)
        yield ServiceStep(
            action=action,
            spec=spec,
            before=before,
            depends_on=tuple(
                Dependency(service=other, condition=Condition(condition), required=required)
                for other, condition, required in stored.depends_on
            ),
            credentials=logins.new.get(name, ""),
            is_overtaken=action is Action.KEEP and not _is_as_planned(view, stored),
            order=order,
        )


def _orders(view: View, rollout: AppRollout) -> Mapping[str, StepOrder]:
    record = view.keyed(RolloutOrder, rollout.app)
    if record is not None and record.rollout == rollout.uid:
        return record.services
    # COMPAT(stored 0.6): A rollout that a manager before 0.7 stored has all removals first.
    others = [name for name, step in rollout.services.items() if step.action != Action.REMOVE]
    has_removals = len(others) < len(rollout.services)
    return dict.fromkeys(others, StepOrder(awaits_removals=True)) if has_removals else {}


def _is_as_planned(view: View, stored: StoredStep) -> bool:
    service = view.service(stored.service_id) if stored.service_id else None
    return service is not None and service.spec_version == stored.spec_version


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
