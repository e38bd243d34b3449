"""Requests an endpoint on a cluster network from a manager, for a standalone container.

Requests are idempotent per container and network, so retrying after a restart or a lost
response is safe. The endpoint and its network arrive with the next assignments;
`agent.cluster.current_node` waits for them.
"""

from collections.abc import Callable, Sequence

from msgspec import Struct

from agent.cluster.manager_calls import ask_in_turn
from proto import dispatcher_pb2, dispatcher_pb2_grpc
from shoal.common.pki.identity import CurrentIdentity
from shoal.model.assignment import AssignedNetwork, TaskNetwork
from shoal.model.ids import TaskID


class AttachRequest(Struct, frozen=True, kw_only=True):
    """A container and the network (name or id) to join; addresses have no prefix length."""

    network: str
    container_id: str
    container_name: str
    aliases: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()


class Attachment(Struct, frozen=True, kw_only=True):
    """A container's endpoint on a cluster network; `task` is the id to detach it by."""

    task: TaskID
    network: AssignedNetwork
    endpoint: TaskNetwork


class Allocation(Struct, frozen=True, kw_only=True):
    """The task that represents a container, and the addresses that the cluster holds for it."""

    task: TaskID
    addresses: tuple[str, ...]

    def matches(self, endpoint: TaskNetwork) -> bool:
        """Whether an assigned endpoint is this one, and not that of an earlier run."""
        return endpoint.addresses == self.addresses


class AttachmentClient:
    """Attaches containers to cluster networks; `managers` returns addresses, best first."""

    def __init__(self, current: CurrentIdentity, managers: Callable[[], Sequence[str]]) -> None:
        self._current = current
        self._managers = managers

    async def attach(self, wanted: AttachRequest) -> Allocation:
        """Have the managers allocate the container's addresses, unless it has them already.

        Raises:
            NotFound, PermissionDenied, FailedPrecondition, InvalidArgument: see
                `manager.cluster_objects.attachments`.
            Unavailable: no manager is reachable.
        """
        request = dispatcher_pb2.AttachNetworkRequest(
            network=wanted.network,
            container_id=wanted.container_id,
            container_name=wanted.container_name,
            aliases=wanted.aliases,
            addresses=wanted.addresses,
        )
        reply = await ask_in_turn(
            self._current,
            self._managers(),
            lambda to: dispatcher_pb2_grpc.DispatcherStub(to).AttachNetwork,
            request,
        )
        return Allocation(task=TaskID(reply.task_id), addresses=tuple(reply.addresses))

    async def detach(self, task: TaskID) -> None:
        """Release the endpoint. Idempotent."""
        request = dispatcher_pb2.DetachNetworkRequest(task_id=task)
        await ask_in_turn(
            self._current,
            self._managers(),
            lambda to: dispatcher_pb2_grpc.DispatcherStub(to).DetachNetwork,
            request,
        )
