"""Finalizes the bind mounts of an app's task for its node. Pure.

`create_mountpoint` is set here rather than in the service spec, because it depends on the node:
a pinned directory must not be created on another one.
"""

from msgspec.structs import replace

from manager.orchestration.scheduler.path_pins import path_rules, pinned_node, placement_of
from manager.orchestration.scheduler.volume_hosts import current_spec
from manager.state.view import View
from shoal.model.apps.placement import PathRule, PathUse
from shoal.model.assignment import AssignedTask
from shoal.model.container import BindOptions
from shoal.model.host_paths import API_SOCKET_LABEL, api_sockets, bind_source
from shoal.model.objects import Task


def with_host_binds(view: View, task: Task, assigned: AssignedTask) -> AssignedTask:
    """Mark which bind sources the agent may create, and flag Docker socket binds."""
    spec = task.service_spec
    if not assigned.container.mounts or placement_of(view, spec) is None:
        return assigned
    created = {rule.path for rule in path_rules(view, spec) if _creates(view, task, rule)}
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
    )


def _creates(view: View, task: Task, rule: PathRule) -> bool:
    if not rule.create or rule.use is PathUse.PER_NODE or task.node_id in rule.nodes:
        return rule.create
    is_pin = rule.use is PathUse.PINNED and bool(rule.nodes)
    return is_pin and pinned_node(view, current_spec(view, task), rule) is None
