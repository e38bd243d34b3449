"""Attaches users' containers (`docker run --network`) to attachable cluster networks.

The container's agent sends the request (`manager.dispatcher.service`). In the store, the
container is a task without a service. The task's ID is derived from node, container and
network, so an agent can retry at any manager. The leader's allocator assigns the addresses, and
the request waits for them.
"""

from hashlib import blake2b

from msgspec import Struct
from msgspec.structs import replace

from manager.cluster_objects.lookup import find_network
from manager.cluster_objects.store_writer import StoreWriter
from manager.cluster_objects.wait_until import wait_until
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.model.changes import Create, Delete, Group, Update
from shoal.model.errors import Conflict, FailedPrecondition, PermissionDenied, Unavailable
from shoal.model.formats.addresses import (
    address_to_int,
    family_of,
    int_to_address,
    without_prefix,
)
from shoal.model.ids import NetworkID, NodeID, ServiceID, TaskID, id_from_bits
from shoal.model.objects import Network, Task, TaskStatus, UserContainer
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState
from shoal.model.validate.spec_errors import invalid, not_found

ADDRESS_SECONDS = 5.0


class AttachmentRequest(Struct, frozen=True, kw_only=True):
    """An agent's request to attach a container; `network` is a name or an ID."""

    network: str
    container_id: str
    container_name: str
    aliases: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()


class Attachments:
    """Attaches and detaches containers.

    `timeout`: seconds that a request waits for addresses. A leader needs milliseconds.
    """

    def __init__(
        self,
        writer: StoreWriter,
        memory: Memory,
        clock: Clock,
        *,
        timeout: float = ADDRESS_SECONDS,
    ) -> None:
        self._writer = writer
        self._memory = memory
        self._clock = clock
        self._timeout = timeout

    async def attach(self, node: NodeID, request: AttachmentRequest) -> Task:
        """Attach a container and return its task, with its addresses.

        Raises:
            NotFound: there is no such network.
            PermissionDenied: the network is not attachable, or the node is not in the cluster.
            FailedPrecondition: an address cannot be assigned; the message says why.
            Unavailable: no leader assigned addresses in time; the caller can try again.
        """
        request = _normalized(request)

        def decide() -> tuple[Group, TaskID]:
            if self._memory.node(node) is None:
                raise PermissionDenied(
                    f"node {node} is not a member of this cluster (any more)"
                )
            network = find_network(self._memory, request.network)
            if not network.spec.attachable:
                raise PermissionDenied(f"network {network.name} not manually attachable")
            task = self._new_task(node, network, request)
            present = self._memory.task(task.id)
            if present is not None:
                return self._update_names(present, request), task.id
            reason = f"container {request.container_name} attached to {network.name}"
            return Group((Create(task),), reason), task.id

        return await self._wait_for_addresses(node, await self._writer.write(decide))

    def _update_names(self, present: Task, request: AttachmentRequest) -> Group:
        """Handle a repeated attach request: update only the container's name and aliases."""
        attached = _check_same_addresses(present, request)
        renamed = replace(
            attached, aliases=request.aliases, container_name=request.container_name
        )
        if renamed == attached:
            return Group(())
        changed = replace(
            present,
            attached=renamed,
            networks=tuple(
                replace(attachment, aliases=request.aliases) for attachment in present.networks
            ),
            updated_at=self._clock.now(),
        )
        return Group((Update(changed),), f"container {present.name} has other names")

    def _new_task(self, node: NodeID, network: Network, request: AttachmentRequest) -> Task:
        now = self._clock.now()
        return Task(
            id=attachment_task_id(node, request.container_id, network.id),
            service_id=ServiceID(""),
            spec_version=0,
            service_spec=ServiceSpec(),
            created_at=now,
            updated_at=now,
            node_id=node,
            status=TaskStatus(state=TaskState.NEW, timestamp=now, message="created"),
            attached=UserContainer(
                network_id=network.id,
                container_id=request.container_id,
                container_name=request.container_name,
                aliases=request.aliases,
                addresses=request.addresses,
            ),
        )

    async def _wait_for_addresses(self, node: NodeID, task_id: TaskID) -> Task:
        """Wait for the leader to assign IP addresses; detach and raise if it cannot."""

        def settled() -> bool:
            task = self._memory.task(task_id)
            return task is None or bool(task.networks or task.status.err)

        if not await wait_until(self._memory, settled, self._timeout):
            raise Unavailable(
                "no leader has given the container an address yet", retry_after=1.0
            )
        task = self._memory.task(task_id)
        if task is None:
            raise Conflict("the container was detached at the same moment")
        if task.networks:
            return task
        await self.detach(node, task_id)
        raise FailedPrecondition(task.status.err)

    async def detach(self, node: NodeID, task_id: TaskID) -> None:
        """Detach a container that left the network or was removed. Idempotent."""

        def decide() -> tuple[Group, None]:
            task = self._memory.task(task_id)
            if task is None:
                return Group(()), None
            if task.attached is None or task.node_id != node:
                raise PermissionDenied(
                    f"task {task_id} is not a container attached by this node"
                )
            return Group((Delete(task),), f"container {task.name} detached"), None

        await self._writer.write(decide)


def attachment_task_id(node: NodeID, container: str, network: NetworkID) -> TaskID:
    """Return the deterministic task ID for a container on a network."""
    digest = blake2b(f"{node}/{container}/{network}".encode(), digest_size=16).digest()
    return TaskID(id_from_bits(int.from_bytes(digest)))


def _normalized(request: AttachmentRequest) -> AttachmentRequest:
    """Return the request with its IP addresses validated and normalized."""
    if not request.container_id:
        raise invalid("ContainerID", "a container must be named by its id")
    if not request.network:
        raise not_found("network", request.network)
    found: dict[int, str] = {}
    for address in request.addresses:
        try:
            family, number = family_of(address), address_to_int(address)
        except ValueError:
            raise invalid("Addresses", f"{address!r} is not an IP address") from None
        if family in found:
            raise invalid("Addresses", f"more than one IPv{family} address was requested")
        found[family] = int_to_address(number, family)
    return replace(request, addresses=tuple(found.values()))


def _check_same_addresses(present: Task, request: AttachmentRequest) -> UserContainer:
    """Return the existing attachment; refuse a request for other addresses."""
    if present.attached is None:
        raise Conflict(f"task {present.id} is not an attached container")
    has = {
        without_prefix(address)
        for attachment in present.networks
        for address in attachment.addresses
    }
    if present.networks and not set(request.addresses) <= has:
        raise Conflict(
            f"container {present.name} is on the network already, with"
            f" {', '.join(sorted(has))}: disconnect it first"
        )
    return present.attached
