"""An app's services as they will be after a deploy, with their current nodes."""

from collections.abc import Mapping, Sequence

import msgspec
from msgspec.structs import replace

from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.render.target import Target
from manager.orchestration.scheduler.app_nodes import live_tasks
from manager.orchestration.scheduler.volume_claims import (
    is_abandoned,
    meets_constraints,
)
from manager.orchestration.tasks.slots import compare_specs
from manager.state.member_groups import groups_of_specs
from manager.state.view import View, creation_order
from manager.state.writer_handover import has_started
from shoal.model.apps.members.groups import MemberGroup
from shoal.model.apps.placement import AppPlacement, PathRule
from shoal.model.host_paths import host_paths
from shoal.model.ids import NodeID
from shoal.model.objects import Service, Task
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.local_volumes import IsShared, local_volumes, volumes_of_slot


class Member(msgspec.Struct, frozen=True, kw_only=True):
    """A service being placed.

    Attributes:
        is_changed: the deploy creates or updates it.
        is_replaced: all its tasks are replaced.
        is_forced: the user has asked for new tasks of this service, by its name.
        running: the nodes of its current tasks.
        last_node: the node of its newest task, or else the one that the last deploy chose.
        allowed: the nodes its constraints allow, minus those in `shoal.volumes.abandon`.
        rules: its stored path rules, by path.
        must_exist: the paths with `create_host_path: false`.
        depends_on: the services that a deploy starts before it.
        group: the name of its member group, if it is the member of a cluster.
    """

    spec: ServiceSpec
    before: Service | None
    is_changed: bool
    is_replaced: bool
    running: frozenset[NodeID]
    allowed: frozenset[NodeID]
    rules: Mapping[str, PathRule]
    must_exist: frozenset[str]
    depends_on: frozenset[str] = frozenset()
    group: str = ""
    is_forced: bool = False
    last_node: NodeID | None = None

    @property
    def name(self) -> str:
        return self.spec.name

    @property
    def homes(self) -> frozenset[NodeID]:
        """The nodes on which it runs, or last ran."""
        return self.running or frozenset(filter(None, [self.last_node]))


def members_of(view: View, target: Target, steps: Sequence[ServiceStep]) -> list[Member]:
    """Return all services of the app, including those the deploy does not change."""
    record = view.keyed(AppPlacement, target.app.name)
    planned = {
        service.spec.name: ServiceStep(action=Action.KEEP, spec=service.spec, before=service)
        for service in view.services_of_app(target.app.name)
    }
    planned |= {step.spec.name: step for step in steps}
    return [
        _member(view, target, step, record.paths.get(name, ()) if record else ())
        for name, step in sorted(planned.items())
        if step.action is not Action.REMOVE
    ]


def volume_names(member: Member, is_shared: IsShared) -> list[str]:
    """Return a service's local volumes; a template also by its name in the first slot."""
    names = list(local_volumes(member.spec, is_shared))
    expanded = volumes_of_slot(member.before, 1, is_shared) if member.before else {}
    return names + [name for name, source in expanded.items() if source in names]


def with_groups(
    view: View, target: Target, members: Sequence[Member]
) -> tuple[list[Member], tuple[MemberGroup, ...]]:
    """Return the services with the names of their member groups, and those groups."""
    groups = groups_of_specs(view, (member.spec for member in members), target.config_contents)
    names = {service: group.name for group in groups for service in group.services}
    return [replace(member, group=names.get(member.name, "")) for member in members], groups


def _member(view: View, target: Target, step: ServiceStep, rules: Sequence[PathRule]) -> Member:
    spec, wanted = step.spec, target.app.services.get(step.spec.name)
    must_exist = wanted.required_paths if wanted is not None else frozenset[str]()
    if wanted is None or not target.deploy:  # specs do not have the setting
        must_exist |= {rule.path for rule in rules if rule.must_exist}
    named = target.deploy.named if target.deploy else ()
    return Member(
        spec=spec,
        before=step.before,
        is_changed=step.action is not Action.KEEP,
        is_replaced=not staying_tasks(view, step),
        is_forced=spec.name in target.forced and spec.name in named,
        last_node=_last_node(view, target, step.before),
        running=frozenset(t.node_id for t in live_tasks(view, [spec.name]) if t.node_id),
        allowed=frozenset(
            node.id
            for node in view.nodes()
            if meets_constraints(spec, node)
            and not is_abandoned(view, spec, node.id, node.name)
        ),
        rules={rule.path: rule for rule in rules},
        must_exist=must_exist,
        depends_on=frozenset(dependency.service for dependency in step.depends_on),
    )


def _last_node(view: View, target: Target, service: Service | None) -> NodeID | None:
    if service is None:
        return None
    if tasks := [task for task in view.tasks_of_service(service.id) if task.node_id]:
        return max(tasks, key=creation_order).node_id
    record = view.keyed(AppPlacement, target.app.name)
    group = record.group_of(service.spec.name) if record is not None else None
    return group.node_id if group is not None else None


def staying_tasks(view: View, step: ServiceStep) -> list[Task]:
    """Return the service's tasks that this deploy step leaves running."""
    if step.before is None or step.action in (Action.REMOVE, Action.RECREATE):
        return []
    if not compare_specs(step.before.spec, step.spec)[1]:
        return []
    return [
        task
        for task in live_tasks(view, [step.spec.name])
        if task.node_id and (node := view.node(task.node_id))
        if meets_constraints(step.spec, node)
    ]


def nodes_using(view: View, member: Member, path: str) -> frozenset[NodeID]:
    """Return the nodes where the service uses a host path, or last used it."""
    tasks = view.tasks_of_service(member.before.id) if member.before is not None else ()
    users = [t for t in tasks if has_started(t) and path in host_paths(t.service_spec)]
    current = [task for task in users if task.wanted and not task.ended]
    if not current and path not in member.rules:
        current = list({t.slot: t for t in sorted(users, key=creation_order)}.values())
    return frozenset(task.node_id for task in current if task.node_id is not None)
