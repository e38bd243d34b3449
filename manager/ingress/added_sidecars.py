"""Decides for which new sidecars a task waits before it gets requests. Pure.

The old pair of tasks serves until a sidecar has followed its owner. A sidecar that a rollout
adds has no such pair, and no service at first, so its owner's new task stays starting instead.
"""

from manager.orchestration.tasks.readiness import finished_run
from manager.orchestration.tasks.slots import by_slot
from manager.orchestration.tasks.update_rules import rolls_back
from manager.state.rollout_order import order_of
from manager.state.serving import is_wanted_and_running
from manager.state.sidecars import joined_tasks, tasks_to_join
from manager.state.view import View, adopted_volumes
from shoal.model.apps.listening_ports import LISTEN_SECONDS
from shoal.model.apps.versions import app_of
from shoal.model.defaults import Mode, is_job, mode_of, replicas_of, update_rule
from shoal.model.objects import Service, Task
from shoal.model.rollouts import UNWRITTEN, AppRollout, Phase
from shoal.model.states import UpdateOrder

_LONG_SECONDS = 600
"""Longer than the rollout needs to find that a sidecar has failed."""


def sidecar_seconds(view: View, owner: Service) -> int:
    """Return how long a task waits for its sidecars: briefly if its old task has stopped."""
    stops_first = update_rule(owner.spec).order is UpdateOrder.STOP_FIRST
    return LISTEN_SECONDS if stops_first or adopted_volumes(view, owner) else _LONG_SECONDS


def awaited_sidecars(view: View, owner: Service, task: Task) -> tuple[str, ...]:
    """Return the short names of the added sidecars that are not ready in a starting task."""
    if not (added := order_of(view, owner.spec.name).added_sidecars):
        return ()
    rollout = view.keyed(AppRollout, app_of(owner.spec.labels))
    if rollout is None or rollout.services[owner.spec.name].now.phase is Phase.FAILED:
        return ()
    planned = rollout.services[owner.spec.name]
    is_old = planned.service_id == owner.id and task.spec_version <= planned.spec_version
    if (is_old and not _updates_running_task(view, task)) or (
        rolls_back(owner) and task.spec_version == owner.spec_version
    ):
        return ()
    return tuple(
        rollout.services[name].key
        for name in added
        if _is_missing(view, name, rollout.services[name].now.phase, task)
    )


def _updates_running_task(view: View, task: Task) -> bool:
    """An update goes on when its rollout is superseded."""
    old = view.task(task.replaces) if task.replaces is not None else None
    return bool(old and is_wanted_and_running(old) and old.spec_version < task.spec_version)


def _is_missing(view: View, name: str, phase: Phase, owner: Task) -> bool:
    """Whether the owner's task is to get a task of the sidecar, and has no ready one."""
    sidecar = view.service_named(name)
    if sidecar is None or phase in UNWRITTEN:
        return True
    if phase is Phase.SUCCEEDED and (is_job(sidecar.spec) or finished_run(view, sidecar)):
        return False  # it runs once, for example to set up routes
    slots = by_slot(task for task in view.tasks_of_service(sidecar.id) if task.wanted)
    tasks = [own[-1] for own in slots.values()]  # an older one may stay for an old owner
    if not tasks:
        return mode_of(sidecar.spec) is Mode.GLOBAL or replicas_of(sidecar.spec) > 0
    owner_name = owner.service_spec.name
    paired = [
        task
        for task in tasks
        if owner in tasks_to_join(view, owner_name, task.slot)
        if owner.slot or task.node_id in (None, owner.node_id)
    ]
    return bool(paired) and not any(
        is_wanted_and_running(task) and joined_tasks(view, task).get(owner_name) == owner
        for task in paired
    )
