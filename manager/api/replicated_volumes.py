"""`/shoal/v1/replicated-volumes`; `shoal.model.api.replicated_volumes` lists the routes."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from http import HTTPStatus

import msgspec
from aiohttp import web
from msgspec.structs import replace

from manager.access.app_views import visible_volumes
from manager.agents.down_nodes import unless_down
from manager.agents.node_requests import ask_node
from manager.api.backend import Backend
from manager.api.live.node_inventory import read_inventory
from manager.api.query_consent import confirmations, require_shown
from manager.cluster_objects.wait_until import wait_until
from manager.orchestration.scheduler.replicated_volumes import exists, replicated
from manager.orchestration.scheduler.volume_advice import is_lost
from manager.volumes.replication import conversion, roles
from manager.volumes.replication.requests import (
    RequestPlan,
    checked_names,
    pending_request,
    plan_removal,
)
from manager.volumes.replication.status import (
    requested_statuses,
    volume_statuses,
    without_quorum,
)
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.client_request import build_target
from shoal.common.engine_http.error_statuses import error_from_response
from shoal.common.engine_http.router import handles
from shoal.model.api.replicated_volumes import (
    MoveRequest,
    PromoteRequest,
    ReplicateRequest,
    VolumeChange,
)
from shoal.model.api.routes import shoal_routes
from shoal.model.api.volume_transfer import VolumeUse
from shoal.model.changes import Group
from shoal.model.defaults import heartbeat_interval
from shoal.model.errors import Conflict, FailedPrecondition, NotFound, Unavailable
from shoal.model.formats.wording import first_names
from shoal.model.objects import Node
from shoal.model.replication.records import Phase
from shoal.model.replication.requests import VolumeRequest
from shoal.model.volumes.room import CopySize, compare, total_size

_REMOVAL_SECONDS, _REPORT_SECONDS = 60.0, 10.0
_QUERY_SECONDS = 60.0
"""A busy node is slow to read a volume. Its agent reports a stalled one before this limit."""
_MEASURE_SECONDS = 5.0


class ReplicatedVolumeHandlers:
    """Handlers over `manager.volumes.replication`."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._memory = backend.operations.memory

    @handles(shoal_routes.REPLICATED_VOLUME_LIST)
    async def list_all(self, call: Call) -> web.StreamResponse:
        """List the volumes; without a quorum, their state is unknown."""
        is_current = await self._backend.catch_up(call)
        statuses = [
            *(s if is_current else without_quorum(s) for s in volume_statuses(self._memory)),
            *requested_statuses(self._memory),
        ]
        return call.json(visible_volumes(self._memory, statuses))

    @handles(shoal_routes.REPLICATED_VOLUME_CONVERT)
    async def convert(self, call: Call) -> web.StreamResponse:
        request = await call.body(ReplicateRequest)
        request = replace(request, volumes=checked_names(request.volumes))
        await self._backend.read(call)
        room = []
        if request.off:
            await self._check_containers(request.volumes)
            room = await self._check_room_for_plain(request.volumes)
            plan = partial(conversion.plan_reversion, self._memory, request)
        else:
            await self._wait_for_reports(request.volumes)
            nodes = conversion.volumes_to_convert(self._memory, request)
            inspected = {name: await self._inspect(name, node) for name, node in nodes.items()}
            plan = partial(conversion.plan_replication, self._memory, request, inspected)
        change = await _store(self._backend, plan, only_check=call.flag("check"))
        return call.json(replace(change, effects=(*change.effects, *room)))

    @handles(shoal_routes.REPLICATED_VOLUME_MOVE)
    async def move(self, call: Call) -> web.StreamResponse:
        request = await call.body(MoveRequest)
        request = replace(request, volumes=checked_names(request.volumes))
        plan = partial(roles.plan_move, self._memory, request)
        checked = await _store(self._backend, plan, only_check=True)
        await self._check_containers(checked.volumes)
        return call.json(await _store(self._backend, plan, only_check=call.flag("check")))

    @handles(shoal_routes.REPLICATED_VOLUME_PROMOTE)
    async def promote(self, call: Call) -> web.StreamResponse:
        request = await call.body(PromoteRequest)
        request = replace(request, volumes=checked_names(request.volumes))
        operations = self._backend.operations

        def plan() -> RequestPlan:
            made = roles.plan_promotion(self._memory, request)
            require_shown(operations, call, made.effects)
            return made

        change = await _store(self._backend, plan, only_check=call.flag("check"))
        return call.json(
            replace(change, confirmations=confirmations(operations, change.effects))
        )

    @handles(shoal_routes.REPLICATED_VOLUME_REMOVE)
    async def remove(self, call: Call) -> web.StreamResponse:
        name = call.parts["name"]
        plan = partial(plan_removal, self._memory, name)
        checked = await _store(self._backend, plan, only_check=True)
        listed = await read_inventory(self._memory, self._backend.agents, "volumes")
        for item in listed.items:
            if item.name == name and item.replication is not None and item.containers:
                raise Conflict(
                    f"volume {name} is in use by container {item.containers[0]}: remove that"
                    " first"
                )
        is_check = call.flag("check")
        return call.json(checked if is_check else await remove_replicated(self._backend, name))

    async def _wait_for_reports(self, names: tuple[str, ...]) -> None:
        """Wait for the heartbeat that tells the managers of a volume created moments ago."""
        view = self._memory
        if unknown := {name for name in names if not exists(view, name)}:
            listed = await read_inventory(view, self._backend.agents, "volumes")
            new = unknown.intersection(item.name for item in listed.items)
            seconds = heartbeat_interval(view.cluster()).total_seconds() + _REPORT_SECONDS
            await wait_until(view, lambda: all(exists(view, name) for name in new), seconds)

    async def _inspect(self, name: str, node: Node) -> conversion.PlainVolume:
        if not (await self._unused_by_containers(name, node)).exists:
            raise NotFound(f"there is no volume {name} on {node.name}")
        plain = await self._get(node, build_target("/volumes", name), conversion.PlainVolume)
        size = (await self._measured(name, node)).size
        return replace(plain, data_size=size.least if size is not None else 0)

    async def _measured(self, name: str, node: Node) -> VolumeUse:
        """Return no sizes if the node takes too long: its own guard still holds."""
        query = {"name": name, "measure": "1"}
        with suppress(Unavailable):
            target = build_target(shoal_routes.VOLUME_STATUS.path(), query=query)
            return await self._get(node, target, VolumeUse, _MEASURE_SECONDS)
        return VolumeUse()

    async def _check_room_for_plain(self, names: tuple[str, ...]) -> list[str]:
        """Refuse plain copies that cannot fit beside the replicated ones; return the sizes."""
        by_node: dict[str, dict[str, VolumeUse]] = {}
        for volume in replicated(self._memory, names):
            record, node = volume.record, self._memory.node(volume.record.primary)
            if record.phase is Phase.REPLICATED and node is not None and not is_lost(node):
                use = await self._measured(volume.name, node) if record.is_usable else None
                by_node.setdefault(node.name, {})[volume.name] = use or VolumeUse()
        texts = []
        for hostname, uses in by_node.items():
            size = total_size(use.size or CopySize() for use in uses.values())
            disk = next((use.room for use in uses.values() if use.room), None)
            found = compare(
                f"a plain copy of {first_names(list(uses), 3)}", size, hostname, disk
            )
            found.check(
                "Free some space there, or have an admin use the other node with `shoal volume"
                " move` first"
            )
            texts += [f"{found.text[0].upper()}{found.text[1:]}."] if found.text else []
        return texts

    async def _check_containers(self, names: tuple[str, ...]) -> None:
        """Ask only about volumes that may be mounted: a node refuses queries about others."""
        for volume in replicated(self._memory, names):
            node = self._memory.node(volume.record.primary)
            if volume.record.is_usable and node is not None and not is_lost(node):
                await self._unused_by_containers(volume.name, node)

    async def _unused_by_containers(self, name: str, node: Node) -> VolumeUse:
        """Refuse a volume of a running standalone container: the leader stops only tasks."""
        target = build_target(shoal_routes.VOLUME_STATUS.path(), query={"name": name})
        use = await self._get(node, target, VolumeUse)
        for user in use.users:
            if not user.service:
                raise FailedPrecondition(
                    f"container {user.name} uses volume {name} on {node.name}: stop it first"
                )
        return use

    async def _get[T](
        self, node: Node, target: str, kind: type[T], seconds: float = _QUERY_SECONDS
    ) -> T:
        async with unless_down(self._memory, node):
            status, body = await ask_node(self._backend.agents, node, "GET", target, seconds)
        if status != HTTPStatus.OK:
            raise error_from_response(status, body)
        return msgspec.json.decode(body, type=kind)


async def _store(
    backend: Backend, plan: Callable[[], RequestPlan], *, only_check: bool
) -> VolumeChange:
    def decide() -> tuple[Group, VolumeChange]:
        made = plan()
        group = made.group(backend.operations.memory, backend.clock.now())
        return Group(()) if only_check else group, made.change

    return await backend.operations.writer.write(decide)


async def remove_replicated(backend: Backend, name: str) -> VolumeChange:
    """Delete a replicated volume, and wait until the leader has done so.

    Raises:
        Conflict: a task uses it.
        NotFound: there is no such volume.
    """
    memory = backend.operations.memory
    change = await _store(backend, partial(plan_removal, memory, name), only_check=False)
    if not await wait_until(
        memory, lambda: not pending_request(memory, name), _REMOVAL_SECONDS
    ):
        raise Unavailable(f"the removal of volume {name} goes on: see `shoal volume ls`")
    if (request := memory.keyed(VolumeRequest, name)) is not None:
        raise FailedPrecondition(f"volume {name} was not removed: {request.error}")
    return change
