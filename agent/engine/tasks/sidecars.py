"""Ties a sidecar's container to its owners, whose namespaces it joins.

The manager assigns the owner tasks. A sidecar starts after their containers and stops before
them. If an owner exits or restarts, its namespaces are gone, so the sidecar's task ends too.
Used by `controller`.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from agent.engine.container import Container
from agent.engine.container_index import Registry
from agent.engine.engine import Engine
from agent.engine.grace_periods import grace_period
from agent.engine.tasks.connection_draining import wait_for_connections
from agent.runtime.task_controller import OwnerEnded, RuntimeFailure
from agent.task_delays import delayed_by
from shoal.common.clock import monotonic
from shoal.model.assignment import AssignedTask, Assignments
from shoal.model.container import ContainerCreate, HostConfig
from shoal.model.defaults import DRAIN_FRACTION
from shoal.model.ids import TaskID
from shoal.model.run_options import AFTER_HEALTHY, SERVICE_MODE
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why

_MODES = ("network_mode", "pid_mode", "ipc_mode")
_CONTAINER = "container:"
_STOP_MARGIN_SECONDS = 5.0


class Owners:
    """Tracks a sidecar's owners: the containers whose namespaces it joins."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._registry = engine.registry

    async def resolve(self, task: AssignedTask, request: ContainerCreate) -> ContainerCreate:
        """Wait for the owners' containers; put their IDs in the namespace modes."""
        host = request.host_config
        for field in _MODES:
            if not (mode := getattr(host, field)).startswith(SERVICE_MODE):
                continue
            name = mode.removeprefix(SERVICE_MODE)
            if name not in task.namespace_owners:
                raise RuntimeFailure(
                    f"waits for the managers to name the task of {name} whose namespace it"
                    " shares",
                    retryable=True,
                )
            with delayed_by(_waits(name, "it is being prepared")):
                owner = await self._container_of(task.namespace_owners[name])
            # /dev/shm belongs to the container that created the namespace.
            further = owner.record.host_config.ipc_mode if field == "ipc_mode" else ""
            is_borrowed = further == "host" or further.startswith(_CONTAINER)
            host = replace(host, **{field: further if is_borrowed else _CONTAINER + owner.id})
        return replace(request, host_config=host)

    async def wait_until_joinable(self, task: AssignedTask, container: Container) -> None:
        """Wait until the owners are running, and healthy if the task requires it."""
        after_healthy = task.run_options.get(AFTER_HEALTHY, "").split(",")
        for owner in self._of(container).values():
            if owner is None:
                raise OwnerEnded(_reason(owner))
            with delayed_by(_waits(owner.service_name, "it has not started yet")):
                while not owner.state.running or owner.restarting_by_user:
                    await _next_change_of_living(owner)
            with delayed_by(_waits(owner.service_name, "it is not healthy yet")):
                while owner.service_name in after_healthy and not _is_healthy(owner):
                    await _next_change_of_living(owner)

    def why_gone(self, container: Container) -> str:
        """Return why an owner's namespaces are gone or closing, or "" if intact."""
        for owner in self._of(container).values():
            if owner is None or owner.stops_sidecars or not _has_namespaces(owner):
                return _reason(owner)
            own, owners = container.state.started_at, owner.state.started_at
            if owner.restarting_by_user or (own and owners and owners > own):
                return _reason(owner)
        return ""

    async def next_change(self, container: Container) -> None:
        """Wait for the next change of the container or of one of its owners."""
        owners = list(filter(None, self._of(container).values()))
        await (_any_change([container, *owners]) if owners else container.next_change())

    async def wait_for_requests(
        self, container: Container, assignments: Callable[[], Assignments]
    ) -> None:
        """Drain the requests that reach a stopping sidecar through its owner."""
        for owner in filter(None, self._of(container).values()):
            task = assignments().tasks.get(TaskID(owner.record.owner))
            if task is None or task.desired_state < TaskState.SHUTDOWN:
                continue
            while container.state.running and owner.state.running and not owner.stops_sidecars:
                await _any_change([container, owner])
        holder = network_holder(self._registry, container)
        if holder is not container and container.state.running and not holder.stops_sidecars:
            seconds = grace_period(container) * DRAIN_FRACTION
            deadline = monotonic() + seconds
            await wait_for_connections(holder, deadline, others_serve=lambda: False)

    def _of(self, container: Container) -> Mapping[str, Container | None]:
        ids = _joined_ids(container.record.host_config)
        return {identity: self._registry.get(identity) for identity in ids}

    async def _container_of(self, task: str) -> Container:
        while True:
            with self._engine.events.subscribe() as events:
                if (container := self._registry.of_task(task)) is not None:
                    return container
                async for event in events:
                    if (event.type, event.action) == ("container", "create"):
                        break


async def stop_sidecars(registry: Registry, owner: Container) -> None:
    """Signal the sidecars' controllers to stop them, and wait until they exit.

    The owner's exit would cut their connections or kill their processes.
    """
    owner.stops_sidecars = True
    owner.notify_change()
    sidecars = [
        container
        for container in registry
        if container.record.owner and owner.id in _joined_ids(container.record.host_config)
    ]
    longest = max(map(grace_period, sidecars), default=0) * (2 + DRAIN_FRACTION)
    with suppress(TimeoutError):  # the owner's exit will stop them
        async with asyncio.timeout(longest + _STOP_MARGIN_SECONDS):
            for sidecar in sidecars:
                while sidecar.state.running:
                    await sidecar.next_change()


def network_holder(registry: Registry, container: Container) -> Container:
    """Return the container that created this container's network namespace."""
    while (mode := container.record.host_config.network_mode).startswith(_CONTAINER):
        if (owner := registry.get(mode.removeprefix(_CONTAINER))) is None:
            break
        container = owner
    return container


def _joined_ids(host: HostConfig) -> list[str]:
    modes = (getattr(host, field) for field in _MODES)
    return [mode.removeprefix(_CONTAINER) for mode in modes if mode.startswith(_CONTAINER)]


def _has_namespaces(container: Container) -> bool:
    """Whether a container's namespaces still exist; its recorded state may lag."""
    return container.state.running and Path(f"/proc/{container.state.pid}/ns/net").exists()


def _is_healthy(container: Container) -> bool:
    health = container.health
    return container.state.running and (health is None or health.status == "healthy")


async def _next_change_of_living(owner: Container) -> None:
    has_ended = owner.state.started_at is not None and not owner.state.running
    if owner.removed or (has_ended and not owner.restarting_by_user):
        raise OwnerEnded(_reason(owner))
    await owner.next_change()


async def _any_change(containers: Iterable[Container]) -> None:
    async with asyncio.TaskGroup() as group:
        waits = [group.create_task(container.change_event.wait()) for container in containers]
        await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
        for wait in waits:
            wait.cancel()


def _waits(owner: str, why: str) -> str:
    return Why.WAITS_FOR_OWNER(owner, inner=Why.OTHER(why)).text


def _reason(owner: Container | None) -> str:
    name = f" of {owner.service_name}" if owner is not None else ""
    return f"it shared a namespace with a container{name} that has stopped"
