"""Stores which ports an image exposes, for routes that name no port. Run by the leader.

Managers cannot inspect images, so the leader queries an agent about a task's container. With
the result in the store, every manager builds the same routes, even right after it starts.
"""

import contextlib
from collections.abc import Mapping, Sequence
from http import HTTPStatus

import msgspec
import structlog

from manager.agents.agent_http import get
from manager.agents.connector import AgentConnector
from manager.ingress.backends import needs_exposed_ports, route_owner
from manager.ingress.handover import possible_specs
from manager.ingress.traefik_service import proxy_service
from manager.state.keyed_changes import edit
from manager.state.view import View
from manager.store.commit import Commit
from manager.store.memory import Memory
from shoal.common.aio.stalls import awake_timeout
from shoal.model.changes import Change, Delete, Event
from shoal.model.defaults import image_of
from shoal.model.errors import ClusterError
from shoal.model.ingress.domain_label import port_number
from shoal.model.ingress.settings import ExposedPorts
from shoal.model.objects import Service, Task

_log = structlog.get_logger(__name__)

_ASK_SECONDS, _RETRY_SECONDS = 5.0, 1.0


def affects_exposed_ports(event: Event, view: View) -> bool:
    """Whether an event matters: service changes always, others if the ingress is on."""
    return isinstance(event.object, Service) or proxy_service(view) is not None


class ExposedPortsFinder:
    """Maintains `ExposedPorts` for the services that need them."""

    def __init__(self, memory: Memory, commit: Commit, agents: AgentConnector) -> None:
        self._memory = memory
        self._commit = commit
        self._agents = agents
        self._unanswered = False

    async def reconcile(self) -> float | None:
        self._unanswered = False
        is_on = proxy_service(self._memory) is not None
        changes = await self._changes(list(self._memory.services()) if is_on else [])
        await self._commit.write_each("exposed ports", changes)
        return _RETRY_SECONDS if self._unanswered else None

    async def _changes(self, services: Sequence[Service]) -> list[Change]:
        stored = {record.id: record for record in self._memory.all_keyed(ExposedPorts)}
        changes: list[Change] = []
        for service in services:
            known = stored.pop(ExposedPorts.id_for(service.id), None)
            specs = possible_specs(self._memory, route_owner(self._memory, service))
            if not any(map(needs_exposed_ports, specs)):
                continue
            by_image = await self._with_new_images(service, known.by_image if known else {})
            if by_image:
                changes += edit(self._memory, ExposedPorts, service.id, None, by_image=by_image)
        return [*changes, *map(Delete, stored.values())]

    async def _with_new_images(
        self, service: Service, known: Mapping[str, tuple[int, ...]]
    ) -> dict[str, tuple[int, ...]]:
        """Return a service's exposed ports by image; empty if there is no new image."""
        tasks = [task for task in self._memory.tasks_of_service(service.id) if not task.ended]
        new: dict[str, tuple[int, ...]] = {}
        for task in tasks:
            image = image_of(task.service_spec)
            if (
                image not in known
                and image not in new
                and (ports := await self._ask(task)) is not None
            ):
                new[image] = ports
        used = {image_of(task.service_spec) for task in tasks}
        return new and {image: ports for image, ports in known.items() if image in used} | new

    async def _ask(self, task: Task) -> tuple[int, ...] | None:
        if task.node_id is None or task.status.container is None:
            return None
        path = f"/containers/{task.status.container.container_id}/json"
        try:
            async with awake_timeout(_ASK_SECONDS):
                status, body = await get(self._agents, task.node_id, path)
        except (ClusterError, TimeoutError) as error:
            _log.info("exposed ports not known yet", task=task.id, reason=str(error))
            status, body = HTTPStatus.SERVICE_UNAVAILABLE, b""
        if status != HTTPStatus.OK:
            self._unanswered = True
            return None
        ports = []
        for key in msgspec.json.decode(body)["Config"].get("ExposedPorts") or ():
            with contextlib.suppress(ValueError):  # another protocol
                ports.append(port_number(key.removesuffix("/tcp")))
        return tuple(sorted(ports))
