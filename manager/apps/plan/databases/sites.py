"""Finds the nodes that have a planned service's data, and its mounts there. Pure."""

import posixpath
from collections.abc import Iterator, Mapping

from msgspec import Struct

from manager.apps.plan.databases.findings import Place
from manager.apps.plan.steps import ServiceStep
from manager.apps.volumes.bind_volumes import nodes_with
from manager.orchestration.scheduler.path_pins import path_rules, pinned_node
from manager.orchestration.scheduler.volume_claims import is_abandoned, meets_constraints
from manager.state.database_servers import Server, clean_path
from manager.state.view import View, adopted_volumes, is_lost
from shoal.model.defaults import mounts_in
from shoal.model.formats.paths import is_within
from shoal.model.ids import NodeID
from shoal.model.objects import Node, Service
from shoal.model.services.task_context import context_of_slot
from shoal.model.services.template import expand_container
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec
from shoal.model.volumes.data_mounts import storage_of
from shoal.model.volumes.locations import VolumeClaim


class Layout(Struct, frozen=True):
    """A container on one node.

    Attributes:
        mounts: by target; None for one that is temporary or read-only.
        adopted: the anonymous volumes that it may inherit, by target.
    """

    container: ContainerSpec
    mounts: Mapping[str, Place | None]
    adopted: Mapping[str, Place]

    def mount_of(self, server: Server) -> tuple[str, Place | None]:
        """Return the target and the files of the mount that has a server's directory."""
        mounts = {path: self.adopted.get(path) for path in server.volumes} | dict(self.mounts)
        covering = (target for target in mounts if is_within(server.directory, target))
        target = max(covering, key=len, default="")
        return target, mounts.get(target)

    def place_of(self, server: Server) -> Place | None:
        target, place = self.mount_of(server)
        if place is None:
            return None
        inside = posixpath.relpath(server.directory, target)
        return place._replace(directory=clean_path(f"{place.directory}/{inside}")[1:])

    @property
    def sources(self) -> set[str]:
        return {place.source for place in self.mounts.values() if place}


class Site(Struct, frozen=True):
    """One task's containers before and after a plan. A new service has no `old` one."""

    node: Node
    old: Layout | None
    new: Layout


def data_targets(spec: ServiceSpec) -> dict[str, object]:
    """Return what a spec's mounts mean for a database, to compare two specs."""
    return {m.target: None if m.read_only else storage_of(m) for m in mounts_in(spec)}


def sites_of(after: View, step: ServiceStep, renamed: Service | None = None) -> Iterator[Site]:
    """Yield where a step's tasks meet existing files. `after` has the plan's changes.

    `renamed` is the service that has had a new service's files.
    """
    service = after.service_named(step.spec.name)
    if service is None:
        return
    record, before = adopted_volumes(after, step.before), step.before or renamed
    for slot, identity in sorted(_slots(after, step)):
        node = after.node(identity)
        if node is None or is_abandoned(after, step.spec, node.id, node.hostname):
            continue
        names = record.names if record and record.node_id == node.id else {}
        adopted = {clean_path(path): Place("volume", name) for path, name in names.items()}
        if new := layout_of(service, slot, node, adopted):
            old = layout_of(before, slot, node, adopted) if before else None
            yield Site(node, old, new)


def _slots(view: View, step: ServiceStep) -> set[tuple[int, NodeID]]:
    """Use the first kind of record that names a node: others may name an unused copy."""
    spec, record = step.spec, adopted_volumes(view, step.before)
    tasks = view.tasks_of_service(step.before.id) if step.before else ()
    slots = {(t.slot, t.node_id) for t in tasks if t.node_id and t.wanted and not t.ended}
    slots = slots or {(c.slot, c.node_id) for c in view.all_keyed(VolumeClaim, spec.name)}
    pins = [pinned_node(view, spec, rule) for rule in path_rules(view, spec)]
    slots = slots or {(1, node) for node in (*pins, record and record.node_id) if node}
    for storage in step.new_storage:
        nodes = [n.id for n in nodes_with(view, storage.source) if meets_constraints(spec, n)]
        if len(nodes) == 1 and all(node != nodes[0] for _, node in slots):
            slots.add((1, nodes[0]))
    if slots or not (step.before or any(s.type == "bind" for s in step.new_storage)):
        return slots
    # Nothing ties it to a node, as with a network share: any node sees the same files.
    allowed = [node for node in view.nodes() if meets_constraints(spec, node)]
    return {(1, node.id) for node in sorted(allowed, key=is_lost)[:1]}


def layout_of(
    service: Service, slot: int, node: Node, adopted: Mapping[str, Place]
) -> Layout | None:
    if (written := service.spec.task_template.container_spec) is None:
        return None
    container = expand_container(written, context_of_slot(service, slot, node))
    mounts: dict[str, Place | None] = {}
    for template, mount in zip(written.mounts, container.mounts, strict=True):
        target, storage = clean_path(mount.target), storage_of(template) and storage_of(mount)
        if mount.type == "volume" and not mount.source:
            mounts[target] = adopted.get(target)
        elif storage is None or mount.read_only:
            mounts[target] = None
        else:
            mounts[target] = Place(
                storage.type, storage.source, clean_path(storage.subpath)[1:]
            )
    return Layout(container, mounts, adopted)
