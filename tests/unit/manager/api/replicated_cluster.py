"""A manager's API whose nodes report copies of replicated volumes."""

from typing import Any

from msgspec.structs import replace

from manager.store.codec import encode
from manager.store.keys import session_key
from manager.store.kv import Put
from shoal.model.changes import Create, Update
from shoal.model.ids import NodeID
from shoal.model.objects import KeyedObject, NodeSession
from shoal.model.replication.records import Phase, ReplicatedVolume, VolumeRecord
from shoal.model.replication.reports import CopyReport, NodeReplication, ReplicationReport
from shoal.model.states import NodeState
from shoal.model.volumes.locations import NodeVolumes, VolumeReport
from tests.unit.manager.api.manager_api import HOSTNAMES, MANAGER2, ME, WORKER, Client, Manager

LABEL = {"shoal.volumes.copies": "2"}
ROUTE = "/shoal/v1/replicated-volumes"


def service(*mounts: dict[str, Any], name: str = "db", **fields: Any) -> dict[str, Any]:
    template = {"ContainerSpec": {"Image": "busybox", "Mounts": mounts}}
    return {"Name": name, **fields, "TaskTemplate": template | fields.get("TaskTemplate", {})}


def mount(source: str = "data", labels: Any = LABEL, **options: Any) -> dict[str, Any]:
    options = {"Labels": labels, **options}
    return {
        "Type": "volume",
        "Source": source,
        "Target": f"/v{source}",
        "VolumeOptions": options,
    }


class ReplicatedCluster:
    """The nodes m1, m2 and w1. Volumes have their primary on w1, and their copy on m2."""

    def __init__(self, manager: Manager, client: Client) -> None:
        self.manager = manager
        self.view = manager.memory
        self.client = client

    async def put(self, record: KeyedObject) -> None:
        old = self.view.find(record.id)
        await self.manager.write(
            Update(replace(record, guard=old.guard)) if old else Create(record)
        )

    async def start(self) -> None:
        for node in HOSTNAMES:
            session = encode(NodeSession(manager=ME, session="s"))
            await self.manager.kv.txn((), (Put(session_key(node).encode(), session),))
            await self.report(node, free_bytes=10 << 30)

    async def stop(self, node: NodeID) -> None:
        await self.manager.write(Update(replace(self.view.node(node), state=NodeState.DOWN)))

    async def report(self, node: NodeID, **fields: Any) -> None:
        old = self.view.keyed(NodeReplication, node)
        report = replace(old.report if old else ReplicationReport(), **fields)
        await self.put(
            NodeReplication(id=NodeReplication.id_for(node), report=report, incarnation=1)
        )

    async def report_copy(self, node: NodeID, name: str = "data", **fields: Any) -> None:
        record = self.view.keyed(ReplicatedVolume, name).record
        old = self.view.keyed(NodeReplication, node).report.copies
        new = CopyReport(record=record, **{"is_complete": True, **fields})
        await self.report(node, copies=(*(c for c in old if c.record.name != name), new))

    async def plain(self, node: NodeID, *names: str) -> None:
        report = VolumeReport(local=names)
        await self.put(NodeVolumes(id=NodeVolumes.id_for(node), report=report))

    async def volume(self, name: str = "data", incarnation: int = 1, **fields: Any) -> None:
        both = (WORKER, MANAGER2)
        record = VolumeRecord(
            name=name,
            uid=f"uid-{name}",
            epoch=3,
            phase=Phase.REPLICATED,
            primary=WORKER,
            copies=both,
            current=both,
        )
        stored = ReplicatedVolume(
            id=ReplicatedVolume.id_for(name),
            record=replace(record, **fields),
            incarnation=incarnation,
        )
        await self.put(stored)
        for node in stored.record.copies:
            await self.report_copy(node, name)

    async def accepted(self, path: str, body: Any = None, method: str = "POST") -> Any:
        status, answer = await self.client.ask(method, path, body)
        assert status < 300, answer
        return answer

    async def refused(self, path: str, body: Any = None, method: str = "POST") -> str:
        status, answer = await self.client.ask(method, path, body)
        assert status >= 400, answer
        return answer["message"]

    async def create(self, spec: dict[str, Any]) -> str:
        """Create a service, and return the warnings."""
        return "\n".join((await self.accepted("/services/create", spec))["Warnings"] or ())

    def update_path(self, name: str = "db") -> str:
        return f"/services/{name}/update?version={self.view.service_named(name).version}"

    async def status(self) -> Any:
        return (await self.client.get(ROUTE))[0]
