"""Decides when an unhealthy task that its agent has spared is replaced. Pure.

Keyed by app. An agent never stops the member of a cluster by itself: a health check that needs
a quorum fails on all members at once, and many programs do not recover from a stop of all. The
member is replaced once it has been the only unhealthy one for long enough that the others'
checks would have failed too. Any other task is replaced once its restart policy allows that,
and its successor can start.
"""

from collections.abc import Callable, Iterator, Sequence
from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.orchestration.nodes.node_health import cluster_grace_period
from manager.orchestration.tasks.clock_skew import is_in_future
from manager.orchestration.tasks.global_nodes import takes_tasks_now
from manager.orchestration.tasks.readiness import waiting_of
from manager.orchestration.tasks.slots import OutdatedTasks, slot_key_of
from manager.state.app_policies.unhealthy_tasks import next_attempt_at, why_not_replaced
from manager.state.keyed_changes import put
from manager.state.member_groups import group_of
from manager.state.replicas import effective_replicas
from manager.state.serving import gets_requests, is_unhealthy
from manager.state.sidecars import is_blocked
from manager.state.start_failures import start_error
from manager.state.view import View, creation_order
from shoal.model.apps.members.unhealthy_members import UnhealthyMember
from shoal.model.apps.versions import short_name
from shoal.model.changes import Decision, Delete, Group
from shoal.model.container import HealthConfig
from shoal.model.defaults import from_nanoseconds
from shoal.model.formats.wording import first_names
from shoal.model.ids import IdSource
from shoal.model.objects import Node, Service, Task
from shoal.model.states import TaskState

MARGIN = timedelta(seconds=15)
"""How much later than on the first member a common fault may begin on the others."""
_DEFAULT_PROBE = timedelta(seconds=30)
"""Docker's default for both the interval and the timeout of a health check."""
_LATE = timedelta(seconds=5)
"""A wait that ended longer ago had no leader, so reports may be missing. It begins again."""
_NAMED = 5

HasOtherNode = Callable[[View, Task, datetime], bool]
"""Tells whether the scheduler would give a task's successor another node."""


def decide(
    view: View, key: str, now: datetime, ids: IdSource, *, has_other_node: HasOtherNode
) -> Decision:
    """Keep a record of each unhealthy task of an app, and mark the one to replace."""
    del ids
    records = {record.task_id: record for record in view.all_keyed(UnhealthyMember, key)}
    groups: list[Group] = []
    wakes: list[datetime] = []
    for service in view.services_of_app(key):
        for task in view.tasks_of_service(service.id):
            if not (task.wanted and is_unhealthy(task)):
                continue
            stored = records.pop(task.id, None)
            identity = UnhealthyMember.id_for(f"{key}/{task.id}")
            record = stored or UnhealthyMember(id=identity, created_at=now)
            record, due = _judged(view, task, record, now, has_other_node)
            wakes += [due] if due else []
            if record != stored:
                witnesses = tuple(peer.id for peer in _peer_tasks(view, task))
                verdict = "is replaced" if record.is_replaced else "keeps running"
                reason = f"unhealthy task {task.name} {verdict}"
                groups.append(Group((put(view, record),), reason, unchanged_statuses=witnesses))
    groups += (Group((Delete(r),), "the task is healthy or gone") for r in records.values())
    return Decision(groups=tuple(groups), wake_at=min(wakes, default=None))


def is_member(view: View, task: Task) -> bool:
    """Whether the task's service is a member of a cluster."""
    return bool(_members(view, task))


def why_kept(view: View, task: Task, now: datetime, has_other_node: HasOtherNode) -> str:
    """Return why an unhealthy task must not be replaced now, or ""."""
    if why := why_not_replaced(view, task, now) or _why_update_is_stuck(view, task):
        return why
    own = view.node(task.node_id) if task.node_id is not None else None
    is_open = own is not None and takes_tasks_now(view, own)
    if not is_member(view, task):
        has_node = is_open or has_other_node(view, task, now)
        return "" if has_node else "its node takes no new tasks, and no other node suits it"
    if absent := [
        short_name(s.spec) for s in _members(view, task) if _is_absent(view, s, task)
    ]:
        verb = "is" if len(absent) == 1 else "are"
        return f"{first_names(absent, _NAMED)} {verb} not known to be healthy"
    return "" if is_open else "its node takes no new tasks"


def _why_update_is_stuck(view: View, task: Task) -> str:
    """An outdated task's successor has the present spec, which may be unable to start.

    Until the update has reached the task's slot, the tries in the other slots tell, except
    those that only wait for their own nodes.
    """
    service = view.service(task.service_id)
    if service is None or not OutdatedTasks(view, service).includes(task):
        return ""
    tasks = view.tasks_of_service(service.id)
    current = [other for other in tasks if other.spec_version == service.spec_version]
    if not (tries := [other for other in current if slot_key_of(other) == slot_key_of(task)]):
        excused = waiting_of(view, service).tasks
        tries = [other for other in current if other not in excused]
    if any(t.wanted and TaskState.READY <= t.status.state <= TaskState.RUNNING for t in tries):
        return ""
    newest = max(tries, key=creation_order, default=None)
    if newest is not None and newest.wanted and is_blocked(newest):
        return "the new version's task finds no node"
    # While a pull is repeated, the newest task has not failed yet.
    return "the new version's task cannot start" if any(map(start_error, tries)) else ""


def _judged(
    view: View, task: Task, record: UnhealthyMember, now: datetime, has_other_node: HasOtherNode
) -> tuple[UnhealthyMember, datetime | None]:
    """Return the record as it should be now, and when its wait ends."""
    if why_kept(view, task, now, has_other_node):
        kept = replace(record, alone_since=None, is_replaced=False)
        return kept, next_attempt_at(view, task, now)
    if record.is_replaced or not is_member(view, task):
        return replace(record, is_replaced=True), None
    peers = _peer_tasks(view, task)
    wait = max(map(_probe_time, peers), default=timedelta()) + MARGIN
    wait += cluster_grace_period(view)  # until then, a cut-off node looks connected
    since = record.alone_since
    if since is None or is_in_future(since, now) or _has_reconnected(view, peers, since, now):
        since = now
    due = since + wait + view.stalled_since(since)
    if now > due + _LATE:
        since, due = now, now + wait
    return replace(
        record, alone_since=since, is_replaced=now >= due
    ), due if now < due else None


def _members(view: View, task: Task) -> list[Service]:
    service = view.service(task.service_id)
    group = group_of(view, service.spec) if service is not None else None
    return list(filter(None, map(view.service_named, group.services if group else ())))


def _peer_tasks(view: View, task: Task) -> list[Task]:
    return [
        other
        for service in _members(view, task)
        for other in view.tasks_of_service(service.id)
        if other.wanted and not other.ended and other.id != task.id
    ]


def _is_absent(view: View, service: Service, unhealthy: Task) -> bool:
    """Whether a member lacks a healthy task, besides the unhealthy one."""
    healthy = {
        task.slot
        for task in view.tasks_of_service(service.id)
        if gets_requests(view, task) and not task.status.err
        if all(node.is_connected for node in _nodes(view, [task]))
    }
    if service.id == unhealthy.service_id:
        healthy.add(unhealthy.slot)
    return len(healthy) < max(effective_replicas(view, service), 1)


def _nodes(view: View, tasks: Sequence[Task]) -> Iterator[Node]:
    return filter(None, (view.node(task.node_id) for task in tasks if task.node_id))


def _has_reconnected(view: View, peers: Sequence[Task], since: datetime, now: datetime) -> bool:
    """Whether a peer's node has a newer session, so that its reports had a gap."""
    sessions = filter(None, (node.session for node in _nodes(view, peers)))
    return any(since < session.since <= now for session in sessions)


def _probe_time(task: Task) -> timedelta:
    """Return the longest time from a fault to the task's first failed health check."""
    container = task.spec.container_spec
    check = (container.healthcheck if container is not None else None) or HealthConfig()
    times = (
        from_nanoseconds(t or 0) or _DEFAULT_PROBE for t in (check.interval, check.timeout)
    )
    return sum(times, timedelta())
