"""Acquires and releases cluster network addresses for standalone containers.

Implements the engine's interface for that with `agent.cluster.node_lifecycle`. In the
background it releases endpoints whose containers no longer exist.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Protocol
from weakref import WeakValueDictionary

import structlog

from agent.cluster.network_attachment import Attachment, AttachRequest
from agent.engine.interfaces import ClusterEndpoint
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.ids import TaskID

_log = structlog.get_logger(__name__)
_KNOWN_SECONDS = 10.0
_RELEASE_SECONDS = 10.0


class Cluster(Protocol):
    """The part of `NodeLifecycle` that is used here."""

    async def attach_network(self, wanted: AttachRequest) -> Attachment: ...

    async def detach_network(self, task: TaskID) -> None: ...

    def endpoints(self) -> Mapping[TaskID, str]: ...


class EngineEndpoints(Protocol):
    """Reports which endpoints have a container; implemented by the engine."""

    def tasks(self) -> set[str]: ...


class HostNetworkEndpoints:
    """Gets cluster network endpoints; `until_known` waits until a network is set up here."""

    def __init__(self, cluster: Cluster, until_known: Callable[[str], Awaitable[None]]) -> None:
        self._cluster = cluster
        self._until_known = until_known
        self._unused: set[str] = set()
        # By container. A release that overtakes a start would free the address in use.
        self._locks = WeakValueDictionary[str, asyncio.Lock]()

    async def attach(
        self,
        network: str,
        container: str,
        name: str,
        aliases: Sequence[str],
        addresses: Sequence[str],
    ) -> ClusterEndpoint:
        """Get a container's endpoint on a cluster network; wait for the network's setup."""
        wanted = AttachRequest(
            network=network,
            container_id=container,
            container_name=name,
            aliases=tuple(aliases),
            addresses=tuple(addresses),
        )
        async with self._locks.setdefault(container, asyncio.Lock()):
            found = await self._cluster.attach_network(wanted)
            self._unused.discard(found.task)
        try:
            async with asyncio.timeout(_KNOWN_SECONDS):
                await self._until_known(found.network.id)
        except TimeoutError as error:
            raise Unavailable(
                f"network {found.network.name} is not here yet; try again in a moment",
                retry_after=1.0,
            ) from error
        return ClusterEndpoint(
            task=found.task,
            network=found.network.id,
            name=found.network.name,
            addresses=found.endpoint.addresses,
            mac=found.endpoint.mac,
            internal=found.network.internal,
        )

    async def detach(self, task: str) -> None:
        """Release an endpoint."""
        await self._cluster.detach_network(TaskID(task))

    def held(self) -> Mapping[str, str]:
        """Return the container ID of each endpoint on this host, by task ID."""
        return {str(task): container for task, container in self._cluster.endpoints().items()}

    async def run(self, engine_endpoints: EngineEndpoints) -> None:
        """Periodically release endpoints without a container, until cancelled."""
        while True:
            await asyncio.sleep(_RELEASE_SECONDS)
            await self.release_unused(engine_endpoints)

    async def release_unused(self, engine_endpoints: EngineEndpoints) -> None:
        """Release the endpoints that were unused at the last call too, and not requested since.

        A container gets its endpoint before the engine records it.
        """
        held = self.held()
        earlier, self._unused = self._unused, held.keys() - engine_endpoints.tasks()
        for task in sorted(self._unused & earlier):
            async with self._locks.setdefault(held[task], asyncio.Lock()):
                if task not in self._unused:
                    continue
                try:
                    await self.detach(task)
                except ClusterError as error:
                    _log.warning("endpoint not released", task=task, reason=str(error))
