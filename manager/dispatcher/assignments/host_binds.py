"""Finalizes the bind mounts of an app's task for its node. Pure.

`create_mountpoint` is set here rather than in the service spec, because it depends on the node:
a pinned directory must not be created on another one, nor again after it has had data.
"""

from msgspec.structs import replace

from manager.orchestration.scheduler.path_pins import path_rules, pinned_node, placement_of
from manager.orchestration.scheduler.volume_hosts import current_spec
from manager.state.view import View
from manager.state.writer_handover import has_started
from shoal.model.apps.placement import AppPlacement, PathRule, PathUse
from shoal.model.assignment import AssignedTask
from shoal.model.container import BindOptions
from shoal.model.host_paths import API_SOCKET_LABEL, api_sockets, bind_source, host_paths
from shoal.model.objects import Task
from shoal.model.volumes.written_volumes import is_temporary_path


def with_host_binds(view: View, task: Task, assigned: AssignedTask) -> AssignedTask:
    """Mark which bind sources the agent may create, and flag Docker socket binds."""
    spec = task.service_spec
    if not assigned.container.mounts or (record := placement_of(view, spec)) is None:
        return assigned
    rules = path_rules(view, spec)
    awaited = tuple(rule.path for rule in rules if _had_data(view, record, task, rule))
    created = {rule.path for rule in rules if _creates(view, task, rule)}.difference(awaited)
    mounts = tuple(
        replace(
            mount,
            bind_options=replace(mount.bind_options or BindOptions(), create_mountpoint=True),
        )
        if bind_source(mount) in created
        else mount
        for mount in assigned.container.mounts
    )
    labels = {API_SOCKET_LABEL: "true"} if api_sockets(spec) else {}
    return replace(
        assigned,
        container=replace(assigned.container, mounts=mounts),
        labels={**assigned.labels, **labels},
        awaited_paths=awaited,
    )


def _had_data(view: View, record: AppPlacement, task: Task, rule: PathRule) -> bool:
    """Whether an earlier task of the app has written to a pinned directory on this node."""
    path, spec = rule.path, current_spec(view, task)
    is_expendable = (
        is_temporary_path(path) or host_paths(task.service_spec)[path].always_created
    )
    if is_expendable or not rule.create:
        return False
    if task.node_id is None or pinned_node(view, spec, rule) != task.node_id:
        return False
    users = {name: r for name, rules in record.paths.items() for r in rules if r.path == path}
    renewals = [other.renewed_at for other in users.values() if other.renewed_at is not None]
    return any(
        (use := host_paths(earlier.service_spec).get(path)) is not None and use.is_writable
        for service in filter(None, map(view.service_named, users))
        for earlier in view.tasks_of_service(service.id)
        if earlier.node_id == task.node_id and has_started(earlier)
        if earlier.created_at < task.created_at
        if all(earlier.created_at >= renewal for renewal in renewals)
    )


def _creates(view: View, task: Task, rule: PathRule) -> bool:
    if not rule.create or rule.use is PathUse.PER_NODE or task.node_id in rule.nodes:
        return rule.create
    is_pin = rule.use is PathUse.PINNED and bool(rule.nodes)
    return is_pin and pinned_node(view, current_spec(view, task), rule) is None
