"""Releases a run's resources: at an exit, a failed start, a removal and an adoption.

A release that fails or hangs delays only the rows that must follow it, and is retried.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import NamedTuple

from agent.engine.bundle_preparation import BundlePreparer
from agent.engine.container import Container
from agent.engine.leftovers import Resource
from agent.engine.lifecycle.retries import UNFINISHED, Retries, Work, reason_of
from agent.engine.networks.endpoints import NetworkEndpoints
from agent.network.host_network import HostNetwork
from agent.runtime.runtime import Runtime
from shoal.common.aio.background import TaskOwner

RELEASE_SECONDS = 15.0
"""The longest delay of an exit's record. A killed container must have exited within 20 s."""


class Row(NamedTuple):
    """How to release a resource.

    Attributes:
        release: idempotent, also if the run never had the resource.
        after: the earlier row that must have succeeded.
    """

    release: Callable[[Container], Awaitable[None]]
    after: Resource | None = None


def resource_table(
    runtime: Runtime,
    networking: HostNetwork,
    preparer: BundlePreparer,
    endpoints: NetworkEndpoints,
) -> dict[Resource, Row]:
    async def delete_process(container: Container) -> None:
        await runtime.delete(container.id)
        container.is_unobserved = False

    async def detach(container: Container) -> None:
        if container.record.network not in ("host", "container"):
            await networking.detach(container.id)

    async def release_addresses(container: Container) -> None:
        record, endpoint = container.record, container.record.endpoint
        ports = endpoint.ports if endpoint is not None and record.owner else record.last_ports
        container.change(
            endpoint=None, last_addresses=record.addresses_by_network, last_ports=ports
        )
        await endpoints.release(container, endpoint=endpoint)

    return {
        Resource.PROCESS: Row(delete_process),
        Resource.NETWORK: Row(detach, after=Resource.PROCESS),
        Resource.ADDRESSES: Row(release_addresses, after=Resource.NETWORK),
        Resource.ROOT: Row(preparer.unmount_root, after=Resource.PROCESS),
        Resource.MOUNTS: Row(preparer.unmount_prepared, after=Resource.PROCESS),
        Resource.VOLUMES: Row(preparer.unmount_volumes, after=Resource.MOUNTS),
    }


class RunResources(TaskOwner):
    """Works through the table. Use with `async with`; callers hold the container's lock."""

    def __init__(self, table: Mapping[Resource, Row], retries: Retries) -> None:
        super().__init__()
        self._table = table
        self._retries = retries

    async def release(self, container: Container) -> None:
        """Release everything. This never fails: what is left is retried in the background."""
        left = container.leftovers
        left.held = dict.fromkeys(self._table, "") | left.held
        self._begin(container)
        await left.wait(RELEASE_SECONDS)
        if left.held:
            self._retries.start(container, Work.RELEASE, [partial(self._retry, container)])

    async def require_released(self, container: Container) -> None:
        """Try the leftovers again; raise Unavailable if one prevents a start or removal."""
        left = container.leftovers
        self._begin(container)
        await left.settle()
        if left.are_blocking:
            raise left.error()

    async def hand_over(self, container: Container) -> None:
        """Like `require_released`; the next run then owns the rest, and no retry touches it."""
        await self.require_released(container)
        container.leftovers.held.clear()

    async def _retry(self, container: Container) -> None:
        left = container.leftovers
        async with container.lock:
            self._begin(container)
        await left.wait(RELEASE_SECONDS)
        if left.held:
            raise left.error()

    def _begin(self, container: Container) -> None:
        left = container.leftovers
        for resource in self._table:
            if resource in left.held and resource not in left.releases:
                release = self._release(container, resource)
                left.releases[resource] = self._new_task(release, f"release {container.id}")

    async def _release(self, container: Container, resource: Resource) -> None:
        left = container.leftovers
        row = self._table[resource]
        try:
            if row.after is not None and row.after in left.releases:
                await asyncio.wait([left.releases[row.after]])
            if row.after not in left.held:
                left.held[resource] = UNFINISHED
                await row.release(container)
                del left.held[resource]
        except Exception as error:  # noqa: BLE001 - `_retry` raises it
            left.held[resource] = reason_of(error)
        finally:
            del left.releases[resource]
