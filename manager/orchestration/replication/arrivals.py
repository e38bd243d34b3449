"""Finds out whether a node has room for the services that follow their volumes to it. Pure."""

from collections.abc import Sequence
from functools import cached_property

from manager.orchestration.replication.groups import VolumeGroup
from manager.orchestration.replication.nodes import why_excluded
from manager.orchestration.scheduler.reserved_room import ReservedRoom
from manager.state.node_fit.filters import demand_of, host_port, resources
from manager.state.node_fit.nodeinfo import Load, Usage
from manager.state.node_fit.pipeline import refusal
from manager.state.view import View
from shoal.model.ids import NodeID
from shoal.model.objects import Node, Task


class Arrivals:
    """The room of the nodes during one decision, after the swaps that have begun."""

    def __init__(self, view: View, groups: Sequence[VolumeGroup]) -> None:
        self._view = view
        self._groups = groups

    @cached_property
    def _load(self) -> Load:
        load = Load(self._view)
        ReservedRoom(self._view, load)
        for group in self._groups:
            for node in {volume.record.successor for volume in group.volumes}:
                self._take(load, group, node)
        return load

    def take(self, group: VolumeGroup, node: NodeID) -> bool:
        """Charge a node for a group's services, if they all fit."""
        return self._take(self._load, group, node)

    def _take(self, load: Load, group: VolumeGroup, identity: NodeID | None) -> bool:
        node = self._view.node(identity) if identity is not None else None
        if node is None:
            return False
        taken: list[Usage] = []
        leaving = [t for t in self._view.tasks_of_node(node.id) if self._leaves(t, node)]
        with load.without_resources_of(*leaving):
            for demand in (demand_of(spec, {}) for spec in group.specs):
                if refusal(demand, node, load, (resources, host_port)) is not None:
                    break
                taken.append(load.claim(node, demand.resources, demand.host_ports))
                load.count(taken[-1], 1)
        fits = len(taken) == len(group.specs)
        for usage in () if fits else taken:
            load.count(usage, -1)
        return fits

    def _leaves(self, task: Task, node: Node) -> bool:
        """Whether a task stops or is sent away, as when two services swap their nodes."""
        service = self._view.service(task.service_id)
        if service is None or not task.wanted:
            return True
        return bool(why_excluded(self._view, node, [service.spec]))
