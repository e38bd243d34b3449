"""Network endpoints that no container uses in two sweeps are released."""

import asyncio
from collections.abc import Mapping

from agent.cluster.network_attachment import Attachment, AttachRequest
from agent.cluster.network_endpoints import HostNetworkEndpoints
from shoal.model.assignment import AssignedNetwork, TaskNetwork
from shoal.model.errors import Unavailable
from shoal.model.ids import NetworkID, TaskID

NETWORK = AssignedNetwork(id=NetworkID("back"), name="back", vni=1, subnets=())


class Cluster:
    """The endpoints that managers have allocated for this node, named as their containers."""

    def __init__(self, *tasks: str) -> None:
        self.held = {TaskID(task): task for task in tasks}
        self.away = False
        self.may_detach = asyncio.Event()
        self.may_detach.set()

    async def attach_network(self, wanted: AttachRequest) -> Attachment:
        task = TaskID(wanted.container_id)
        self.held[task] = wanted.container_id
        return Attachment(
            task=task, network=NETWORK, endpoint=TaskNetwork(network_id=NETWORK.id)
        )

    async def detach_network(self, task: TaskID) -> None:
        if self.away:
            raise Unavailable("no manager answers")
        await self.may_detach.wait()
        del self.held[task]

    def endpoints(self) -> Mapping[TaskID, str]:
        return self.held


class Containers:
    def __init__(self, *tasks: str) -> None:
        self.wanted = {*tasks}

    def tasks(self) -> set[str]:
        return self.wanted


async def known(network: str) -> None:
    assert network == NETWORK.id


async def test_endpoint_unused_in_two_sweeps_is_released() -> None:
    cluster, containers = Cluster("used", "lost", "new"), Containers("used")
    places = HostNetworkEndpoints(cluster, known)
    await places.release_unused(containers)
    assert cluster.held.keys() == {"used", "lost", "new"}
    containers.wanted.add("new")  # its container was being created
    await places.release_unused(containers)
    assert cluster.held.keys() == {"used", "new"}


async def test_failed_release_is_retried() -> None:
    cluster, containers = Cluster("a", "b"), Containers()
    places = HostNetworkEndpoints(cluster, known)
    cluster.away = True
    await places.release_unused(containers)
    await places.release_unused(containers)
    assert cluster.held.keys() == {"a", "b"}
    cluster.away = False
    await places.release_unused(containers)
    assert not cluster.held


async def test_endpoint_of_a_starting_container_is_not_released() -> None:
    cluster, containers = Cluster("client"), Containers()
    places = HostNetworkEndpoints(cluster, known)
    await places.release_unused(containers)
    await places.attach("back", "client", "client", (), ())
    await places.release_unused(containers)  # the engine has not recorded the endpoint yet
    assert cluster.held.keys() == {"client"}


async def test_slow_release_does_not_remove_the_endpoint_of_a_later_start() -> None:
    cluster, containers = Cluster("first", "second"), Containers()
    places = HostNetworkEndpoints(cluster, known)
    await places.release_unused(containers)
    cluster.may_detach.clear()
    async with asyncio.TaskGroup() as group:
        group.create_task(places.release_unused(containers))
        for name in ("first", "second"):
            group.create_task(places.attach("back", name, name, (), ()))
        await asyncio.sleep(0)
        cluster.may_detach.set()
    assert cluster.held.keys() == {"first", "second"}
