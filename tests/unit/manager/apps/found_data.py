"""Nodes that find data in the containers of an `AppCluster`."""

from urllib.parse import parse_qs

from manager.store import keys
from manager.store.codec import encode
from manager.store.kv import Put
from shoal.model.api.host_usage import HostUsage
from shoal.model.api.routes.shoal_routes import HOST_USAGE
from shoal.model.volumes.container_data import ContainerData, FoundData
from shoal.model.volumes.locations import NodeVolumeDetails, TaskData, VolumeDetails
from tests.builders import at
from tests.unit.manager.apps.app_cluster import AppCluster

UPLOADS = FoundData(kind="uploads", path="/app/uploads", directory="/app/uploads")


class DataOnNodes:
    """A search finds `snapshots` in each container, and with `has_data` also uploads."""

    def __init__(self, shop: AppCluster, *, has_data: bool = False) -> None:
        self.shop, self.has_data, self.searches = shop, has_data, 0
        self.snapshots: tuple[FoundData, ...] = ()
        self.only_in: str | None = None
        shop.manager.outside.ask_agent = self._answer

    async def _answer(self, node, path, headers):
        route, _, query = path.partition("?")
        if route != HOST_USAGE.path():
            return await self.shop.answer(node, path, headers)
        self.searches += 1
        found = (UPLOADS,) * self.has_data
        data = (
            ContainerData(service=key, started_at=at(0), found=found, snapshots=self.snapshots)
            for key in parse_qs(query)["service"]
            if self.only_in in (None, key)
        )
        return 200, encode(HostUsage(container_data=tuple(data)))

    async def report(self) -> None:
        """Store what the nodes' next heartbeats would say."""
        for node in list(self.shop.memory.nodes()):
            tasks = self.shop.memory.tasks_of_node(node.id) if self.has_data else ()
            data = tuple(TaskData(task_id=task.id, paths={UPLOADS.path: ""}) for task in tasks)
            record = NodeVolumeDetails(
                id=NodeVolumeDetails.id_for(node.id), details=VolumeDetails(data=data)
            )
            put = Put(keys.object_key(record).encode(), encode(record))
            await self.shop.manager.etcd.client().txn((), (put,))
