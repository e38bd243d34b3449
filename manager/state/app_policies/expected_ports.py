"""Decides which ports an app's task must open before it takes over from the old ones. Pure.

This is for tasks without a health check; one with a route expects only UDP ports. The wait is
short and never fails: a release may stop listening on purpose. Only a database's first start
has no limit.
"""

from collections.abc import Iterator
from datetime import timedelta

from msgspec.structs import replace

from manager.state.app_policies.first_starts import may_start_slowly
from manager.state.database_servers import server_of
from manager.state.planned_gaps import is_replaced_as_planned
from manager.state.rollout_order import order_of
from manager.state.serving import (
    is_deployed_app,
    is_on_down_node,
    is_updating,
    is_wanted_and_running,
)
from manager.state.sidecars import network_sidecars
from manager.state.view import View, creation_order, listening_of
from shoal.model.apps.lifecycle import is_temporary
from shoal.model.apps.listening_ports import LISTEN_SECONDS, Listening
from shoal.model.apps.versions import app_of
from shoal.model.assignment import RoutedPorts
from shoal.model.autoscaling.settings import active_scale_settings
from shoal.model.canary.records import is_candidate
from shoal.model.defaults import has_health_check, is_job, is_on_host_network, update_rule
from shoal.model.ingress.port_readiness import IMAGE_PORT
from shoal.model.objects import Service, Task
from shoal.model.rollouts import AppRollout
from shoal.model.sidecars import network_owner
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec
from shoal.model.states import TaskState, UpdateState

_ANSWER_SECONDS = 3
"""How long a task waits for its ports while the leader has yet to ask the old task's node."""


def is_ready_at_start(spec: ServiceSpec) -> bool:
    """Whether only its own listeners can show that a server's task is ready."""
    return not (
        has_health_check(spec)
        or is_job(spec)
        or is_temporary(spec.labels)
        or is_candidate(spec.labels)
        or is_on_host_network(spec.task_template)
    )


def expected_ports(view: View, service: Service, task: Task) -> RoutedPorts | None:
    """Return the wait of a starting task; None if it is ready when its process runs."""
    if not _may_wait(view, task):
        return None
    known, is_asking = listening_of(view, service.spec), task_to_ask(view, service, task)
    seconds, owner = _wait_seconds(view, service), network_owner(service.spec)
    wait = RoutedPorts(
        expected_within=seconds,
        shares_network=not owner and bool(network_sidecars(view, service.spec.name)),
        is_sidecar=bool(owner),
    )
    # The image may expose no port, and the task would then be ready before the answer.
    is_guess = is_asking is not None and IMAGE_PORT in known.ports
    if known.ports and not is_guess and (known.is_new or _takes_over(view, service, task)):
        return replace(wait, expected=known.ports)
    brief = replace(wait, expected_within=min(seconds, _ANSWER_SECONDS))
    is_added = bool(owner) and service.spec.name in order_of(view, owner).added_sidecars
    if is_added and known.spec_version != service.spec_version:
        return brief if _is_in_gap(view, owner) else wait  # it may never listen
    return brief if is_asking else None


def with_udp_ports(
    view: View, service: Service, task: Task, wait: RoutedPorts | None
) -> RoutedPorts | None:
    """Add the UDP ports of the old tasks to the wait of a starting one."""
    if not _may_wait(view, task) or network_owner(service.spec):
        return wait
    known, seconds = listening_of(view, service.spec), _wait_seconds(view, service)
    if known.udp_ports and (known.is_new or _takes_over(view, service, task)):
        return replace(wait or RoutedPorts(), expected_udp=known.udp_ports, udp_within=seconds)
    if task_to_ask(view, service, task) is None:
        return wait
    return replace(wait or RoutedPorts(), udp_within=min(seconds, _ANSWER_SECONDS))


def is_first_start_of_database(view: View, task: Task) -> bool:
    """Whether only its listeners can show that a known database has finished an import."""
    if not (_may_wait(view, task) and may_start_slowly(view, task)):
        return False
    server = server_of(task.spec.container_spec or ContainerSpec(), None)
    return server is not None and server.is_started


def _is_in_gap(view: View, name: str) -> bool:
    """Whether an update has stopped all tasks of a service, so that a wait is downtime."""
    service = view.service_named(name)
    if service is None or not is_updating(service):
        return False
    return not any(map(is_wanted_and_running, view.tasks_of_service(service.id)))


def task_to_ask(view: View, service: Service, task: Task) -> Task | None:
    """Return the old task whose ports a starting one needs, unless they are known."""
    if not _may_wait(view, task):
        return None
    known = listening_of(view, service.spec)
    old = _predecessors(view, task)
    if known.is_new and (dropped := view.service_named(known.renames)) is not None:
        old = (other for other in view.tasks_of_service(dropped.id) if _runs(view, other))
    if known.spec_version != service.spec_version or _must_ask_again(known, task):
        return min(old, key=creation_order, default=None)
    if service.update is not None or known.is_new:
        return None
    # After an update, the answer is about the release before it.
    return next((other for other in old if other.spec_version > known.asked_version), None)


def _must_ask_again(known: Listening, task: Task) -> bool:
    """An old task that had no port yet may open one until its successor has started."""
    return known.is_early and (known.holds_until is None or task.created_at > known.holds_until)


def _may_wait(view: View, task: Task) -> bool:
    spec = task.service_spec
    is_starting = task.wanted and task.status.state < TaskState.RUNNING
    return (
        is_starting and is_ready_at_start(spec) and is_deployed_app(view, app_of(spec.labels))
    )


def _predecessors(view: View, task: Task) -> Iterator[Task]:
    """Yield the service's tasks that were running before this one was created, and still do."""
    is_autoscaled = active_scale_settings(task.service_spec) is not None
    may_join_later = is_autoscaled or not task.slot  # a global service follows its nodes
    may_have_some = task.spec_version > 1 or task.replaces is not None or may_join_later
    for other in view.tasks_of_service(task.service_id) if may_have_some else ():
        is_earlier = other.spec_version < task.spec_version or other.id == task.replaces
        if (is_earlier or other.reported_at < task.created_at) and _runs(view, other):
            yield other


def _runs(view: View, task: Task) -> bool:
    return task.status.state is TaskState.RUNNING and not is_on_down_node(view, task)


def _takes_over(view: View, service: Service, task: Task) -> bool:
    """Whether old tasks serve meanwhile, or the connections are held for this task.

    So the only replica does not wait after a crash, or in a stop-first rollback.
    """
    status = service.update_status
    if status is not None and status.state is UpdateState.UPDATING:
        return True
    is_moved = service.update is None and is_replaced_as_planned(view, task)
    return is_moved or any(_predecessors(view, task))


def _wait_seconds(view: View, service: Service) -> int:
    """Return a time that ends well before the update's deadline and the deploy's timeout."""
    rollout = view.keyed(AppRollout, app_of(service.spec.labels))
    limits = [update_rule(service.spec).deadline]
    if rollout is not None and rollout.is_running and rollout.timeout:
        limits.append(timedelta(seconds=rollout.timeout))
    return min(LISTEN_SECONDS, int(min(limits).total_seconds() / 2))
