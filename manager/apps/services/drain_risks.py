"""Finds the services that lose access to their data when a node is drained. Pure."""

from collections.abc import Iterator
from shlex import quote

from manager.apps.services.service_risks import adopted_paths, migration_risks
from manager.orchestration.scheduler.anonymous_claims import pinning_paths
from manager.orchestration.scheduler.app_nodes import live_tasks
from manager.orchestration.scheduler.path_pins import leave_step, pinned_node, pins_of
from manager.orchestration.scheduler.replicated_volumes import replicated
from manager.orchestration.scheduler.volume_advice import (
    has_running_peer,
    is_lost,
    nodes_without_member,
)
from manager.orchestration.scheduler.volume_groups import move_command, moving_together
from manager.orchestration.scheduler.volume_holds import users_of
from manager.orchestration.scheduler.volume_hosts import current_spec
from manager.state.app_policies.container_data import is_expendable
from manager.state.member_groups import group_of
from manager.state.service_steps import ServiceSteps
from manager.state.serving import gets_requests
from manager.state.view import View, adopted_volumes
from manager.volumes.replication.status import why_no_failover
from shoal.model.api.volume_backups import app_command
from shoal.model.apps.members.groups import MemberGroup
from shoal.model.apps.risks import RiskKind, RiskyChange
from shoal.model.apps.versions import app_of, short_name
from shoal.model.defaults import Mode, mode_of
from shoal.model.ids import NodeID, ServiceID
from shoal.model.objects import Node, Service, Task
from shoal.model.shoal_labels import UNPIN_PATHS, abandoned_hosts
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.container_data import ContainerData
from shoal.model.volumes.data_mounts import data_mounts
from shoal.model.volumes.local_volumes import volumes_of_task
from shoal.model.volumes.locations import VolumeClaim
from shoal.model.volumes.written_volumes import AppImageVolumes


def drain_risks(view: View, node: Node) -> tuple[RiskyChange, ...]:
    """Return a risk for each service that writes to the node's disk, or migrates data there."""
    migrations = migration_risks(view, view.tasks_of_node(node.id))
    if is_lost(node):
        return (*migrations, *_of_lost_node(view, node))
    risks = {
        RiskyChange(
            kind=kind, service=service.spec.name, message=f"service {service.spec.name}: {text}"
        )
        for task in view.tasks_of_node(node.id)
        if task.wanted and not task.ended
        if (service := view.service(task.service_id)) is not None
        if mode_of(service.spec) is Mode.REPLICATED
        for kind, text in _effects(view, service, task, node)
    }
    return (*migrations, *sorted(risks, key=lambda risk: risk.message))


def left_snapshots(view: View, node_id: NodeID, data: ContainerData) -> Iterator[str]:
    """Describe the snapshots of Redis that stay behind if a container's task leaves its node.

    They do not pin the service, so that a cache still fails over.
    """
    service, node = view.service(ServiceID(data.service)), view.node(node_id)
    if service is None or node is None:
        return
    spec, pinning = service.spec, pinning_paths(view, service)
    kept = record.names if (record := adopted_volumes(view, service)) else {}
    for snapshot in data.snapshots:
        path = snapshot.anonymous_volume
        if path in pinning or is_expendable(spec, snapshot):
            continue
        source = f"{app_of(spec.labels)}/{short_name(spec)}:{snapshot.path}"
        keep = f"shoal cp {quote(source)} ."
        if path in kept:
            keep = move_command(view, (kept[path],), node, "NODE")
        yield (
            f"Redis has saved {snapshot.path}, and on another node it starts without that file."
            f" To keep it, first run `{keep}`. If it is a cache, add the label"
            f" {UNPIN_PATHS}={path}"
        )


def dispensable_members(view: View, node: Node) -> Iterator[str]:
    """Yield the members with a volume on the node whose clusters keep a majority without it."""
    for claim in view.all_keyed(VolumeClaim):
        if claim.node_id != node.id or replicated(view, (claim.volume,)):
            continue
        service = view.service_named(claim.service)
        group = group_of(view, service.spec) if service is not None else None
        if group is not None and len(_healthy_elsewhere(view, group, node)) >= group.majority:
            yield claim.service


def _healthy_elsewhere(view: View, group: MemberGroup, node: Node) -> set[str]:
    tasks = live_tasks(view, group.services)
    return {
        t.service_spec.name for t in tasks if t.node_id != node.id and gets_requests(view, t)
    }


def _of_lost_node(view: View, node: Node) -> Iterator[RiskyChange]:
    """Its tasks have stopped already, and nothing can be moved from it."""
    for service in sorted(view.services(), key=lambda service: service.spec.name):
        for text in _lost_effects(view, service.spec, node):
            message = f"service {service.spec.name}: {text}"
            yield RiskyChange(kind=RiskKind.DRAIN, service=service.spec.name, message=message)


def _lost_effects(view: View, spec: ServiceSpec, node: Node) -> Iterator[str]:
    host = node.name
    claimed = {c.volume for c in view.all_keyed(VolumeClaim, spec.name) if c.node_id == node.id}
    if volumes := sorted(name for name in claimed if not replicated(view, (name,))):
        restore = f"shoal volume restore {quote(volumes[0])} FILE"
        if app := app_of(spec.labels):
            restore = app_command("restore", app, ("--lost",))
        remedy = f"If {host} is lost for good, restore a backup: {restore}"
        if has_running_peer(view, spec):
            remedy = (
                "Replace this member with its program's own commands, since an older backup can"
                " damage the cluster of the others"
            )
        yield f"it waits for its volume {volumes[0]} on {host}. {remedy}"
    if paths := [p.path for p in pins_of(view, spec) if pinned_node(view, spec, p) == node.id]:
        yield (
            f"its host path {paths[0]} is on {host}, and Shoal has no backup of it. A new node"
            f" named {host} runs the service with what it has at that path, so first restore"
            " the files there"
        )


def _advice(view: View, service: Service, volumes: tuple[str, ...], node: Node) -> str:
    """Say what to do. The member of a cluster is not sent to the node of another one."""
    if (group := group_of(view, service.spec)) is None:
        return _how_to_move(view, volumes, node, "NODE")
    tasks = live_tasks(view, group.services)
    here = {task.service_spec.name for task in tasks if task.node_id == node.id}
    running = _healthy_elsewhere(view, group, node)
    left, members = len(running), filter(None, map(view.service_named, group.services))
    if left >= group.majority:
        text = "The other members keep their majority, and it rejoins after"
        text += f" `shoal node activate {quote(node.name)}`"
    else:
        text = f"Then only {left} of the {len(group.services)} members run{'s' * (left == 1)},"
        text += " which is no majority"
        away = [short_name(m.spec) for m in members if m.spec.name not in running | here]
        text += f": first bring back {' and '.join(away)}" if away else ""
    free = nodes_without_member(view, service.spec)
    return f"{text}. {_how_to_move(view, volumes, node, min(free))}" if free else text


def _how_to_move(view: View, volumes: tuple[str, ...], node: Node, target: str) -> str:
    move = move_command(view, volumes, node, target)
    users = users_of(view, moving_together(view, volumes, node.id), node.id)
    specs = {spec.name: spec for spec in (current_spec(view, task) for task in users)}
    pinned = {
        name: pins for name, spec in sorted(specs.items()) if (pins := pins_of(view, spec))
    }
    if not pinned:
        return f"To keep it running, first run: {move}"
    paths = sorted({pin.path for pins in pinned.values() for pin in pins})
    stop = " && ".join(ServiceSteps(view, specs[name]).stop().command for name in pinned)
    leave = "; ".join(
        leave_step(view, specs[name], pins[0], target).clause for name, pins in pinned.items()
    )
    return (
        f"To run it elsewhere, first run `{stop}`,"
        f" copy {' and '.join(paths)} to the same path on {target} (rsync -a), and run"
        f" `{move}`. Then {leave}"
    )


def _effects(
    view: View, service: Service, task: Task, node: Node
) -> Iterator[tuple[RiskKind, str]]:
    host, mounts = node.name, data_mounts(service.spec, adopted_paths(view, service))
    volumes = volumes_of_task(task, service.spec) if mounts else ()
    if copied := replicated(view, volumes):
        volumes = tuple(name for name in volumes if not replicated(view, (name,)))
        if why := next(filter(None, (why_no_failover(view, v) for v in copied)), ""):
            yield (
                RiskKind.DRAIN,
                f"it stops until another node can take over its replicated volumes: {why}",
            )
            return
    written = pinning_paths(view, service)
    is_abandoned = {host.lower(), node.id} & set(abandoned_hosts(service.spec.labels))
    if (volumes or written) and not is_abandoned:
        what = f"volume {volumes[0]}" if volumes else f"data in {min(written)}"
        # `shoal volume move` adds the service's other anonymous volumes.
        advice = _advice(view, service, volumes or (written[min(written)],), node)
        text = f"it stops until {host} is active again, because its {what} is there. {advice}"
        yield RiskKind.DRAIN, text
        return
    if pins := pins_of(view, service.spec):
        text = (
            f"it stops until {host} is active again, because its host path {pins[0].path} is"
            " there. To run it elsewhere, then copy the data to the same path on another node"
            f" and {leave_step(view, service.spec, pins[0]).clause}"
        )
        yield RiskKind.DRAIN, text
        return
    left = [f"volume {volume}" for volume in volumes]
    for path, storage in mounts.items():
        if storage.type == "bind":
            left.append(storage.description)
        elif not storage.source:
            left.append(f"its anonymous volume at {path}")
    if not left:
        return
    text = f"it stops on {host}, and on another node it starts without the data in"
    text += f" {' and '.join(left)}"
    # Data pins the services of `shoal deploy`, so what these leave is empty or given up.
    if is_abandoned or view.keyed(AppImageVolumes, app_of(service.spec.labels)):
        yield RiskKind.DRAIN, text
    else:
        stay = f"docker service update --constraint-add {quote(f'node.id=={node.id}')}"
        advice = f"To make it wait for {host}, first run: {stay} {quote(service.spec.name)}"
        yield RiskKind.VOLUME_DETACHED, f"{text}. {advice}"
