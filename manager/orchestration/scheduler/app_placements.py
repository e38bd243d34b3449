"""Updates each app's `AppPlacement` when its services move to other nodes. Pure."""

from datetime import datetime

from msgspec.structs import replace

from manager.orchestration.scheduler.app_nodes import live_tasks
from manager.orchestration.scheduler.path_pins import pinned_node, pins_of
from manager.orchestration.scheduler.volume_claims import (
    is_abandoned,
    meets_constraints,
)
from manager.state.view import View, creation_order
from manager.state.writer_handover import has_started
from shoal.model.apps.placement import AppPlacement, NodeGroup, PathRule, PathUse
from shoal.model.apps.versions import AppVersion
from shoal.model.changes import NOTHING, Change, Decision, Delete, Group, Update
from shoal.model.host_paths import host_paths
from shoal.model.ids import IdSource
from shoal.model.services.dockerenv import AppDockerenv
from shoal.model.states import Availability, NodeState
from shoal.model.volumes.local_volumes import local_volumes

KEPT_REMOVED_APPS = 100
"""Maximum number of removed apps whose host path pins are remembered."""


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Update an app's path pins and service groups to where its tasks now run."""
    del ids
    record = view.keyed(AppPlacement, key)
    if record is None or record.is_removed:
        return NOTHING
    if not view.services_of_app(key) and not view.all_keyed(AppVersion, key):
        return Decision(groups=(Group(_removal(view, record, now), "the app was removed"),))
    changed = replace(
        record,
        paths={
            service: tuple(_followed_pin(view, service, rule) for rule in rules)
            for service, rules in record.paths.items()
        },
        groups=tuple(_followed_group(view, record, group) for group in record.groups),
    )
    if changed == record:
        return NOTHING
    update = Update(replace(changed, updated_at=now))
    return Decision(groups=(Group((update,), "record the nodes of an app"),))


def _removal(view: View, record: AppPlacement, now: datetime) -> tuple[Change, ...]:
    pins = {
        service: pinned
        for service, rules in record.paths.items()
        if (pinned := tuple(rule for rule in rules if rule.use is PathUse.PINNED))
    }
    if not pins:
        return _forgetting(view, record)
    removed = [other for other in view.all_keyed(AppPlacement) if other.is_removed]
    removed.sort(key=lambda other: other.planned_at, reverse=True)
    kept = replace(record, paths=pins, groups=(), is_removed=True, updated_at=now)
    oldest = removed[KEPT_REMOVED_APPS - 1 :]
    return (Update(kept), *(change for old in oldest for change in _forgetting(view, old)))


def _forgetting(view: View, record: AppPlacement) -> tuple[Change, ...]:
    is_redeployed = bool(view.services_of_app(record.app))  # as by `docker stack deploy`
    defaults = None if is_redeployed else view.keyed(AppDockerenv, record.app)
    return tuple(map(Delete, filter(None, (record, defaults))))


def _followed_pin(view: View, name: str, rule: PathRule) -> PathRule:
    """Re-pin a path to its newest task's node if the old pin no longer applies."""
    service = view.service_named(name)
    if service is None or rule.use is not PathUse.PINNED:
        return rule
    pinned = pinned_node(view, service.spec, rule)
    if pinned in rule.nodes:
        return rule
    started = [
        task
        for task in view.tasks_of_service(service.id)
        if has_started(task) and rule.path in host_paths(task.service_spec)
    ]
    newest = max(started, key=creation_order, default=None)
    node = view.node(newest.node_id) if newest is not None and newest.node_id else None
    if node is None or pinned not in (None, node.id):
        return rule
    hostname = node.name
    if is_abandoned(view, service.spec, node.id, hostname):
        return rule
    return replace(rule, nodes={node.id: hostname}, lacking=())


def _followed_group(view: View, record: AppPlacement, group: NodeGroup) -> NodeGroup:
    """Update a group's node if its data has moved or its node is unusable."""
    services = filter(None, map(view.service_named, group.services))
    specs = [service.spec for service in services]
    with_data = [spec.name for spec in specs if local_volumes(spec) or pins_of(view, spec)]
    leaders = with_data if with_data and group.is_settled else group.services
    tasks, home = live_tasks(view, leaders), view.node(group.node_id)
    is_lost = (
        home is None
        or home.state is NodeState.DOWN
        or home.spec.availability == Availability.DRAIN
        or not any(meets_constraints(spec, home) for spec in specs)
    )
    nodes = {task.node_id for task in tasks if task.node_id is not None}
    if group.node_id in nodes:
        return replace(group, is_settled=True)
    # An older task may be one that the deploy is about to replace.
    has_moved = bool(with_data) and any(task.created_at > record.planned_at for task in tasks)
    if nodes and (is_lost or has_moved or not group.is_settled):
        left = group.left or (group.node_id if is_lost and group.is_settled else None)
        moved = replace(group, node_id=min(nodes), is_settled=True)
        return replace(moved, left=left if left != moved.node_id else None)
    return group
