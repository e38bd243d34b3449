"""Finds the services that lose access to their data when a node is drained. Pure."""

from collections.abc import Iterator

from manager.apps.specs.service_risks import adopted_paths
from manager.orchestration.orchestrator.slots import name_of
from manager.orchestration.scheduler.path_pins import leave_command, pins_of
from manager.orchestration.scheduler.replicated_volumes import replicated
from manager.orchestration.scheduler.volume_groups import move_command, moving_together
from manager.orchestration.scheduler.volume_holds import users_of
from manager.orchestration.scheduler.volume_hosts import current_spec
from manager.replication.status import why_no_failover
from manager.view import View
from shoal.model.apps.risks import RiskKind, RiskyChange
from shoal.model.defaults import Mode, mode_of
from shoal.model.objects import Node, Service, Task
from shoal.model.shoal_labels import abandoned_hosts
from shoal.model.volumes.data_mounts import data_mounts
from shoal.model.volumes.local_volumes import volumes_of_task


def drain_risks(view: View, node: Node) -> tuple[RiskyChange, ...]:
    """Return a risk for each replicated service that writes to the node's disk."""
    risks = {
        RiskyChange(
            kind=RiskKind.DRAIN,
            service=service.spec.name,
            message=f"service {service.spec.name}: {text}",
        )
        for task in view.tasks_of_node(node.id)
        if task.wanted and not task.ended
        if (service := view.service(task.service_id)) is not None
        if mode_of(service.spec) is Mode.REPLICATED
        for text in _effects(view, service, task, node)
    }
    return tuple(sorted(risks, key=lambda risk: risk.message))


def _how_to_move(view: View, volumes: tuple[str, ...], node: Node) -> str:
    move = move_command(view, volumes, node, "NODE")
    users = users_of(view, moving_together(view, volumes, node.id), node.id)
    specs = {spec.name: spec for spec in (current_spec(view, task) for task in users)}
    pinned = {
        name: pins for name, spec in sorted(specs.items()) if (pins := pins_of(view, spec))
    }
    if not pinned:
        return f"To keep it running, first run: {move}"
    paths = sorted({pin.path for pins in pinned.values() for pin in pins})
    stop = " ".join(f"{name}=0" for name in pinned)
    leave = " && ".join(leave_command(specs[name], pins[0]) for name, pins in pinned.items())
    return (
        f"To run it elsewhere, first run `docker service scale {stop}`,"
        f" copy {' and '.join(paths)} to the same path on NODE (rsync -a), run `{move} &&"
        f" {leave}`, and scale up again"
    )


def _effects(view: View, service: Service, task: Task, node: Node) -> Iterator[str]:
    host, mounts = name_of(node), data_mounts(service.spec, adopted_paths(view, service))
    volumes = volumes_of_task(task, service.spec) if mounts else ()
    if copied := replicated(view, volumes):
        volumes = tuple(name for name in volumes if not replicated(view, (name,)))
        if why := next(filter(None, (why_no_failover(view, v) for v in copied)), ""):
            yield f"it stops until another node can take over its replicated volumes: {why}"
            return
    if volumes and not {host.lower(), node.id} & set(abandoned_hosts(service.spec.labels)):
        yield (
            f"it stops until {host} is active again, because its volume {volumes[0]} is there."
            f" {_how_to_move(view, volumes, node)}"
        )
        return
    if pins := pins_of(view, service.spec):
        yield (
            f"it stops until {host} is active again, because its host path {pins[0].path} is"
            " there. To run it elsewhere, then copy the data to the same path on another node"
            f" and run: {leave_command(service.spec, pins[0])}"
        )
        return
    left = [f"volume {volume}" for volume in volumes]
    for path, storage in mounts.items():
        if storage.type == "bind":
            left.append(storage.description)
        elif not storage.source:
            left.append(f"its anonymous volume at {path}")
    if left:
        yield (
            f"it stops on {host}, and on another node it starts without the data in"
            f" {' and '.join(left)}"
        )
