"""Network endpoints that no container uses in two sweeps are released."""

from collections.abc import Mapping

from agent.cluster.network_attachment import Attachment, AttachRequest
from agent.cluster.network_endpoints import HostNetworkEndpoints
from shoal.model.errors import Unavailable
from shoal.model.ids import TaskID


class Cluster:
    """The endpoints that managers have allocated for this node."""

    def __init__(self, *tasks: str) -> None:
        self.held = {TaskID(task): f"container of {task}" for task in tasks}
        self.away = False

    async def attach_network(self, wanted: AttachRequest) -> Attachment:
        raise Unavailable("nobody asks")

    async def detach_network(self, task: TaskID) -> None:
        if self.away:
            raise Unavailable("no manager answers")
        del self.held[task]

    def endpoints(self) -> Mapping[TaskID, str]:
        return self.held


class Containers:
    def __init__(self, *tasks: str) -> None:
        self.wanted = {*tasks}

    def tasks(self) -> set[str]:
        return self.wanted


async def known(network: str) -> None:
    raise AssertionError(f"asked about {network}")


NOTHING: frozenset[str] = frozenset()


async def test_endpoint_unused_in_two_sweeps_is_released() -> None:
    cluster, containers = Cluster("used", "lost", "new"), Containers("used")
    places = HostNetworkEndpoints(cluster, known)
    lost = await places.release_unused(containers, NOTHING)
    assert lost == {"lost", "new"}
    assert cluster.held.keys() == {"used", "lost", "new"}
    containers.wanted.add("new")  # its container was being created
    assert await places.release_unused(containers, lost) == {"lost"}
    assert cluster.held.keys() == {"used", "new"}
    assert await places.release_unused(containers, frozenset({"lost"})) == NOTHING


async def test_failed_release_is_retried() -> None:
    cluster, containers = Cluster("a", "b"), Containers()
    places = HostNetworkEndpoints(cluster, known)
    cluster.away = True
    both = frozenset({"a", "b"})
    assert await places.release_unused(containers, both) == both
    assert cluster.held.keys() == both
    cluster.away = False
    await places.release_unused(containers, both)
    assert not cluster.held
