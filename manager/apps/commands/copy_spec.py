"""Derives the one-off task through which `shoal cp` reaches the volumes of a replica. Pure.

Its container is created, but never started. Like any task, it waits while a volume is moved or
restored, is stopped for that, and keeps a volume from being removed.
"""

import posixpath

from msgspec.structs import replace

from manager.apps.commands.run_spec import one_off_spec
from manager.apps.services.spec_entries import container_of
from manager.orchestration.scheduler.path_pins import pinned_node, pins_of
from manager.orchestration.scheduler.volume_claims import shared_plugins
from manager.state.view import View, adopted_volumes, creation_order
from manager.state.writer_handover import has_started
from shoal.model.api.apps.lifecycle import CopyRequest
from shoal.model.apps.versions import short_name
from shoal.model.container import Mount
from shoal.model.defaults import mounts_in
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.ids import NodeID
from shoal.model.objects import Node, Service
from shoal.model.run_options import AFTER_HEALTHY, PREFIX
from shoal.model.services.task_context import context_of_slot
from shoal.model.services.template import expand, is_per_task
from shoal.model.sidecars import joined_namespaces
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import Availability, NodeState
from shoal.model.volumes.local_volumes import volumes_of_slot
from shoal.model.volumes.locations import VolumeClaim


def node_of_replica(view: View, service: Service, request: CopyRequest) -> Node | None:
    """Return the node that has a replica's files; None leaves the choice to the scheduler."""
    if request.slot < 0 or bool(request.slot) == bool(request.node):
        raise InvalidArgument("name a replica by its Slot, from 1, or its Node", field="Slot")
    identity = NodeID(request.node) or _node_of_slot(view, service, request.slot)
    if identity is None:
        return None
    node = view.node(identity)
    # The scheduler's advice would name the copy's own service, which is gone by then.
    if obstacle := _obstacle(node):
        raise FailedPrecondition(
            f"the files of {short_name(service.spec)} are on {obstacle}. Copy them when the"
            " node is ready and active, or when the service runs on another one"
        )
    return node


def _obstacle(node: Node | None) -> str:
    """Name a node that takes no task, and say why; "" if it takes one."""
    if node is None:
        return "a node that was removed"
    if node.state is not NodeState.READY or node.lost_since is not None:
        return f"{node.name}, which is down"
    if node.spec.availability != Availability.ACTIVE:
        return f"{node.name}, whose availability is {node.spec.availability}"
    return ""


def _node_of_slot(view: View, service: Service, slot: int) -> NodeID | None:
    volumes = volumes_of_slot(service, slot, shared_plugins(view))
    for claim in view.all_keyed(VolumeClaim, service.spec.name):
        if claim.slot == slot and claim.volume in volumes:
            return claim.node_id
    if pins := pins_of(view, service.spec):
        return pinned_node(view, service.spec, pins[0])
    if (adopted := adopted_volumes(view, service)) is not None:
        return adopted.node_id
    tasks = (t for t in view.tasks_of_service(service.id) if t.slot == slot and has_started(t))
    last = max(tasks, key=creation_order, default=None)
    if last is None or last.node_id is None:
        return None
    if any(mount.type == "bind" for mount in mounts_in(service.spec)):
        return last.node_id
    node = view.node(last.node_id)
    return node.id if node and not (_obstacle(node) or volumes) else None


def copy_spec(
    view: View, service: Service, slot: int, node: Node | None, suffix: str
) -> ServiceSpec:
    """Return a job with the replica's mounts, which waits for no other service or resource."""
    mounts = _mounts(view, service, slot, node)
    container = replace(container_of(service.spec), command=("true",), args=(), mounts=mounts)
    spec = one_off_spec(service, container, node.id if node else None, f"-cp-{suffix}")
    joined = {PREFIX + option for option in (*joined_namespaces(spec), AFTER_HEALTHY)}
    return replace(
        spec,
        labels={name: value for name, value in spec.labels.items() if name not in joined},
        task_template=replace(spec.task_template, resources=None),
    )


def _mounts(view: View, service: Service, slot: int, node: Node | None) -> tuple[Mount, ...]:
    """Return the mounts of the replica's next task. Only a new volume has no source."""
    volumes = volumes_of_slot(service, slot, shared_plugins(view))
    names = {source: name for name, source in volumes.items()}

    def source_of(mount: Mount) -> str:
        if mount.type == "volume" and is_per_task(mount.source):
            return ""
        if node is None:
            return names.get(mount.source, mount.source)
        return expand(mount.source, context_of_slot(service, slot, node))

    mounts = {
        posixpath.normpath(mount.target): replace(mount, source=source_of(mount))
        for mount in mounts_in(service.spec)
    }
    adopted = adopted_volumes(view, service)
    if adopted is not None and node is not None and adopted.node_id == node.id:
        for path, name in adopted.names.items():
            mount = mounts.get(path, Mount(type="volume", target=path))
            if mount.type == "volume" and not mount.source:
                mounts[path] = replace(mount, source=name)
    return tuple(mounts.values())
