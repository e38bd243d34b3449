"""Says what a service waits for, and what a person can do about it. Pure."""

from collections.abc import Iterable
from datetime import timedelta
from shlex import quote
from typing import NamedTuple

from manager.orchestration.tasks.readiness import Readiness, trouble_of
from manager.orchestration.tasks.slots import stopping, unreachable
from manager.state.app_policies.begun_migrations import resumed_migration
from manager.state.app_policies.first_starts import is_starting_slowly
from manager.state.app_policies.job_runs import awaited_run, is_run
from manager.state.app_policies.migration_turns import awaited_migration
from manager.state.app_policies.restarting_nodes import is_restarting
from manager.state.app_policies.waiting_replicas import awaited_silent_node
from manager.state.stop_times import stop_time
from manager.state.view import View, is_lost, is_shutting_down
from shoal.model.apps.first_starts import Migration
from shoal.model.apps.one_shot import is_one_shot
from shoal.model.apps.versions import app_of, short_name
from shoal.model.defaults import is_job, job_schedule, runs_in_utc
from shoal.model.formats.wording import first_names
from shoal.model.objects import Node, Service, Task
from shoal.model.run_options import run_options
from shoal.model.services.lifecycle_hooks import POST_START
from shoal.model.states import Availability, TaskState
from shoal.model.stored_causes import Why, parse_cause

QUIET = timedelta(seconds=5)
"""A shorter wait is usual, and gets no explanation beyond the state of its task."""
_NAMED = 5
_CORRECT = "you need not wait: deploy a correction, which replaces this change"


class Wait(NamedTuple):
    """`reason` is part of a progress line. `advice` is set if a person may have to act."""

    reason: str = ""
    advice: str = ""


def task_states(tasks: Readiness, service: Service) -> str:
    """Count a service's ready tasks, and give the state of one that is not ready."""
    if schedule := job_schedule(service.spec):
        return f"{schedule} (UTC)" if runs_in_utc(service.spec) else schedule
    count = f"{tasks.ready}/{tasks.replicas}"
    if not tasks.coming:
        return count
    task = tasks.blocked or tasks.coming[0]
    for crashed in tasks.crashed:
        if crashed.id == task.replaces:
            return f"{count}, restarting: {trouble_of(crashed)}"
    has_pull_progress = task.status.state is TaskState.PREPARING
    doing = task.status.message if has_pull_progress else task.status.state.api_name
    return f"{count}, {task.status.err or doing}"


def wait_for_start(view: View, task: Task, limit: timedelta) -> Wait:
    """Explain a task that is not ready. If it reports an error, it fails after `limit`."""
    if (wait := _wait_for_run(view, task)) is not None:
        return wait
    if (node := _silent_node(view, task) or awaited_silent_node(view, task)) is not None:
        return _wait_for_node(view, node)
    if task.status.err and (migration := resumed_migration(view, task)) is not None:
        return Wait(advice=_advice_on_migration(view, task, migration))
    if task.status.err:
        return Wait(advice=_advice_on_port(view, task, limit))
    if (first := awaited_migration(view, task)) is not None and first.wanted:
        return Wait(f"waiting until task {first.name} is ready, as it may be migrating data")
    old = view.task(task.replaces) if task.replaces is not None else None
    if task.status.state < TaskState.STARTING and old and not unreachable(view, old):
        return wait_for_stop(view, filter(stopping, [old]))
    if task.status.state is TaskState.STARTING:
        has_hooks = POST_START in run_options(task.service_spec.labels)
        hooks = "post_start hooks, " if has_hooks else ""
        return Wait(f"waiting for its {hooks}health check or port")
    if _is_running_job(task):
        return Wait("waiting for the job to complete", _advice_on_job(task))
    return Wait()


def wait_for_stop(view: View, tasks: Iterable[Task]) -> Wait:
    """Explain tasks that have not stopped yet; one on a silent node comes first."""
    left = [task for task in tasks if not (task.ended or unreachable(view, task))]
    if (wait := wait_for_silent_node(view, left)) is not None:
        return wait
    for task in left:
        if task.node_id is not None and (node := view.node(task.node_id)) is not None:
            seconds = stop_time(view, task.service_spec).total_seconds()
            return Wait(f"waiting up to {seconds:.0f} s for a task on {node.name} to stop")
    return Wait()


def wait_for_silent_node(view: View, tasks: Iterable[Task]) -> Wait | None:
    """Explain the first of these tasks whose node does not respond."""
    nodes = filter(None, (_silent_node(view, task) for task in tasks))
    return next((_wait_for_node(view, node) for node in nodes), None)


def _wait_for_run(view: View, task: Task) -> Wait | None:
    """Explain a job's wait for an earlier run, or for a run that no agent reports on."""
    earlier = awaited_run(view, task) if task.desired_state is TaskState.READY else None
    run = earlier or task
    node = _silent_node(view, run)
    if node is None or node.answered_at is None or not is_run(view, run):
        return wait_for_stop(view, [earlier]) if earlier else None
    name = short_name(run.service_spec)
    other_way = (
        f"If that is not possible, an admin can power the host off, or remove the node with"
        f" `shoal node rm {node.name}`, which loses its volumes"
    )
    if not is_job(run.service_spec):
        target = f"{app_of(run.service_spec.labels)}/{name}"
        other_way = f"If it may run twice at once, run `shoal app restart {target}` instead"
    return Wait(
        f"waiting for Shoal to start on node {node.name}, where it may still be running",
        f"{name} may still be running on node {node.name}, whose host responds while Shoal does"
        " not, so no second run starts. If Shoal does not come back by itself, an admin must"
        f" run `systemctl restart shoal` there. {other_way}",
    )


def _is_running_job(task: Task) -> bool:
    return task.status.state is TaskState.RUNNING and is_job(task.service_spec)


def _advice_on_job(task: Task) -> str:
    """A service that Shoal has made a job may be a worker, which never completes."""
    if not is_one_shot(task.service_spec):
        return ""
    return (
        f"service {short_name(task.service_spec)} is a job since it exited with status 0, so"
        " Shoal waits for it to complete. If it should keep running, add restart:"
        " unless-stopped and deploy again"
    )


def _silent_node(view: View, task: Task) -> Node | None:
    node = view.node(task.node_id) if task.node_id is not None else None
    return node if node is not None and node.lost_since is not None else None


def _wait_for_node(view: View, node: Node) -> Wait:
    name = node.name
    if is_shutting_down(view, node.id):
        return Wait(f"waiting for node {name}, which is rebooting or shutting down")
    if not is_restarting(view, node):
        return Wait(f"waiting for node {name}, which does not respond")
    return Wait(
        f"waiting for Shoal to start on node {name}",
        f"Shoal was restarted or stopped on node {name}. If it does not come back by itself,"
        " an admin must run `systemctl start shoal` there",
    )


def _advice_on_migration(view: View, task: Task, migration: Migration) -> str:
    if parse_cause(task.status.err).kind in (Why.VOLUME_HELD, Why.WAITS_FOR_TASK):
        return ""  # a restore, a move or a stop ends by itself
    node, app = view.node(migration.node), app_of(task.service_spec.labels)
    way_on = "Give it a node on which it can run"
    if node is not None and node.spec.availability != Availability.ACTIVE:
        way_on = f"To go on, an admin must run `shoal node activate {quote(node.name)}`"
    elif node is not None and is_lost(node):
        way_on = f"To go on, an admin must bring node {node.name} back"
    name = migration.service.removeprefix(f"{app}_")
    return (
        f"service {name} waits for a node, and is not rolled back, because it may have left an"
        f" import or migration unfinished. {way_on}. A deploy, rollback or restore takes over"
        f" at once: `shoal status {app}` says what each does to the data"
    )


def _advice_on_port(view: View, task: Task, limit: timedelta) -> str:
    cause = parse_cause(task.status.err)
    if cause.kind not in (Why.OTHER_PORT, Why.OTHER_ADDRESS):
        return ""
    end = f"fails unless port {cause.subject} opens within {limit.total_seconds():.0f} s"
    if is_starting_slowly(view, task):
        end = f"keeps waiting for port {cause.subject}, because it may be migrating data"
    name = short_name(task.service_spec)
    return f"service {name} {end}. If the port or the listen address is wrong, {_CORRECT}"


def advice_on_silence(name: str) -> str:
    """Return the advice while the response check gets no answer, or only errors."""
    return (
        f"service {name} runs, but does not answer as it should; the check keeps trying. If its"
        f" port, its listen address or this release is wrong, {_CORRECT}"
    )


def unconfirmed_stop(view: View, tasks: Iterable[Task]) -> str:
    """Name the services that may still run where no agent answers; "" without any."""
    missed = {
        (short_name(task.service_spec), node.name)
        for task in tasks
        if not task.ended and task.node_id and unreachable(view, task)
        if task.status.state >= TaskState.ASSIGNED
        if (node := view.node(task.node_id)) is not None
    }
    if not missed:
        return ""
    services, nodes = (sorted(set(names)) for names in zip(*missed, strict=True))
    return (
        f"{first_names(services, _NAMED)} may still run on {first_names(nodes, _NAMED)}, which"
        " Shoal cannot reach. A node stops these tasks when it returns. If it will not return,"
        f" run `shoal node rm {quote(nodes[0])}`; the data in its volumes is then lost"
    )
