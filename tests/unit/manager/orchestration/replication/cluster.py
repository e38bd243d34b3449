"""A cluster with all of the leader's deciders, and agents that do what their records say."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

from msgspec.structs import replace

from manager.dispatcher.assignments.replication import assigned_replication
from manager.dispatcher.copy_histories import updated_histories
from manager.orchestration.scheduler.volume_holds import users_of
from manager.state.serving import awaits_successor
from manager.state.view import incarnation_of
from shoal.model.container import Mount, VolumeOptions
from shoal.model.ids import NodeID
from shoal.model.objects import StoredObject, Task
from shoal.model.replication.history import CopyHistory, NodeHistories
from shoal.model.replication.records import (
    AssignedReplication,
    DiscardedCopy,
    Phase,
    ReplicatedVolume,
    VolumeRecord,
)
from shoal.model.replication.reports import (
    Ask,
    CopyReport,
    CopyRequest,
    NodeReplication,
    ReplicationReport,
)
from shoal.model.replication.requests import Action, VolumeRequest
from shoal.model.shoal_labels import COPIES
from shoal.model.states import NodeState, TaskState
from shoal.model.volumes.locations import NodeVolumes, VolumeClaim, VolumeReport
from tests.builders import make_cluster, make_node, make_service, make_spec
from tests.properties.world import World

GIB = 1 << 30


class Agent:
    """A node's disk. `asks`, `overrides` and `histories` change its reports, by volume name."""

    def __init__(self) -> None:
        self.saved: dict[str, VolumeRecord] = {}
        self.plain: set[str] = set()
        self.report = ReplicationReport(free_bytes=100 * GIB)
        self.asks: dict[str, CopyRequest | None] = {}
        self.overrides: dict[str, dict[str, Any]] = {}
        self.histories: dict[str, dict[str, Any]] = {}

    def apply(self, assigned: AssignedReplication) -> None:
        for discard in assigned.discards:
            if (saved := self.saved.get(discard.name)) and discard.applies_to(saved):
                del self.saved[discard.name]
                if discard.keeps_directory:
                    self.plain.add(discard.name)
        for record in assigned.records:
            saved = self.saved.get(record.name, record)
            if saved.uid == record.uid and saved.epoch <= record.epoch:
                self.saved[record.name] = record
                if record.is_redundant:
                    self.plain.discard(record.name)


class Cluster(World):
    """The nodes n1, n2 and so on."""

    def __init__(self, nodes: int = 3) -> None:
        super().__init__()
        self.put(make_cluster())
        self.agents = {f"n{number + 1}": Agent() for number in range(nodes)}
        for name in self.agents:
            self.set_node(name)
        self.obey()

    def set_node(self, name: str, **more: Any) -> None:
        self.put(make_node(name, **{"labels": {"is": name}, **more}))

    def cut(self, *names: str) -> None:
        for name in names:
            self.set_node(name, state=NodeState.DOWN, down_since=self.now)

    def deploy(
        self, name: str = "db", volumes: str = "data", plain: str = "", **more: Any
    ) -> None:
        options = VolumeOptions(labels={COPIES: "2"})
        mounts = tuple(
            Mount(type="volume", source=source, target=f"/{source}", volume_options=labels)
            for sources, labels in ((volumes, options), (plain, None))
            for source in sources.split()
        )
        spec, old = make_spec(name=name, mounts=mounts, **more), self.tables.service_named(name)
        if old is None:
            self.put(make_service(self.ids.new(), spec))
        else:
            version = old.spec_version + 1
            self.put(replace(old, spec=spec, spec_version=version, update_status=None))
        self.run()

    def remove(self, name: str = "db") -> None:
        self.drop(self.tables.service_named(name).id)

    def run(self, seconds: float = 30) -> None:
        end = self.now + timedelta(seconds=seconds)
        self.wait(1)
        self.settle(end - self.now)
        self.now = end

    def request(self, action: Action, name: str = "data", node: str | None = None) -> str:
        """Store a request and settle; return "done", "open" or its error."""
        volume = self.tables.keyed(ReplicatedVolume, name)
        uid = volume.record.uid if volume is not None else ""
        self.put(
            VolumeRequest(id=VolumeRequest.id_for(name), action=action, uid=uid, node=node)
        )
        self.run()
        return self.outcome(name)

    def outcome(self, name: str = "data") -> str:
        request = self.tables.keyed(VolumeRequest, name)
        return "done" if request is None else request.error or "open"

    def ask(self, ask: Ask, name: str = "data", **more: Any) -> None:
        """Let the primary ask for something once, and for nothing else."""
        record = self.record(name)
        request = CopyRequest(ask=ask, **{"epoch": record.epoch, **more})
        self.agents[record.primary].asks[name] = request

    def record(self, name: str = "data") -> VolumeRecord:
        return self.tables.keyed(ReplicatedVolume, name).record

    def roles(self, name: str = "data") -> str:
        """Return the primary, then the other copy; in parentheses if it is stale."""
        record = self.record(name)
        assert record.copies[0] == record.primary
        return " ".join(n if n in record.current else f"({n})" for n in record.copies)

    def holders(self, name: str = "data") -> list[str]:
        return [node for node, agent in self.agents.items() if name in agent.saved]

    def claims(self) -> set[str]:
        return {claim.node_id for claim in self.tables.all_keyed(VolumeClaim)}

    def tasks(self, name: str = "db") -> list[Task]:
        tasks = (t for t in self.tables.tasks() if t.wanted and t.service_spec.name == name)
        return [task for task in tasks if not awaits_successor(self.tables, task)]

    def place(self, name: str = "db") -> str:
        """Return the node on which a service's only task runs, or why it waits."""
        (task,) = self.tasks(name)
        return task.node_id if task.status.state is TaskState.RUNNING else task.status.err

    def backup(self) -> list[StoredObject]:
        kinds = (ReplicatedVolume, DiscardedCopy, NodeReplication, NodeVolumes, VolumeClaim)
        return [stored for kind in kinds for stored in self.tables.all_keyed(kind)]

    def restore(self, backup: list[StoredObject]) -> None:
        for stored in self.backup():
            self.drop(stored.id)
        for stored in backup:
            self.put(stored)
        self.put(make_cluster(incarnation=incarnation_of(self.tables) + 1))
        for service in tuple(self.tables.services()):  # a new leader decides on all keys
            self.put(service)
        self.run()

    def obey(self, only: Callable[[Task], bool] = lambda _: True) -> int:
        moved, assigned = super().obey(only), assigned_replication(self.tables)
        for node in tuple(self.tables.nodes()):
            if node.state is NodeState.READY and node.is_connected:
                moved += self._act(node.id, assigned.get(node.id, AssignedReplication()))
        return moved

    def _act(self, node: NodeID, assigned: AssignedReplication) -> int:
        agent = self.agents[node]
        agent.apply(assigned)
        for task in self.tables.tasks_of_node(node):
            if task.status.state is TaskState.RUNNING and task.wanted:
                agent.plain |= {m.source for m in task.spec.container_spec.mounts} - {
                    *agent.saved
                }
        copies = tuple(
            CopyReport(
                record=record,
                request=agent.asks.get(name, self._request(node, record, assigned)),
                **{"is_complete": True, **agent.overrides.get(name, {})},
            )
            for name, record in agent.saved.items()
        )
        report = replace(agent.report, copies=copies, discarded=assigned.discards)
        names = VolumeReport(local=tuple(sorted({*agent.plain, *agent.saved})))
        incarnation = incarnation_of(self.tables)
        known = self.tables.keyed(NodeHistories, node) or NodeHistories(
            id=NodeHistories.id_for(node)
        )
        histories = [
            CopyHistory(uid=record.uid, **agent.histories.get(name, {}))
            for name, record in agent.saved.items()
        ]
        reports = (
            updated_histories(known, report, histories),
            NodeReplication(
                id=NodeReplication.id_for(node), report=report, incarnation=incarnation
            ),
            NodeVolumes(id=NodeVolumes.id_for(node), report=names),
        )
        changed = [stored for stored in reports if self.tables.find(stored.id) != stored]
        for stored in changed:
            self.put(stored)
        return len(changed)

    def _request(
        self, node: NodeID, record: VolumeRecord, assigned: AssignedReplication
    ) -> CopyRequest | None:
        other, ask = record.secondary, None
        is_unused = not users_of(self.tables, (record.name,), node)
        if node != record.primary:
            return None
        if other in record.current and other in assigned.down:
            ask = Ask.DROP
        elif record.phase is Phase.CONVERTING:
            ask = Ask.CONVERTED if is_unused else None
        elif record.phase is Phase.REVERTING and is_unused:
            ask = Ask.REVERTED
        elif record.successor is not None and is_unused:
            ask = Ask.HAND_OVER
        elif other is not None and other not in record.current and other not in assigned.down:
            theirs = self.agents[other]
            ask = Ask.JOIN if theirs.saved.get(record.name) == record else None
            ask = None if record.name in theirs.overrides else ask
        return CopyRequest(ask=ask, epoch=record.epoch, node=other) if ask else None
