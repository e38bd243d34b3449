"""`/shoal/v1/reboots`; `shoal.model.api.reboots` lists the routes."""

import asyncio
from collections.abc import Callable

from aiohttp import web
from msgspec import structs

from manager.api.backend import Backend
from manager.api.query_consent import (
    confirmations,
    require_query_consent,
    require_shown,
    with_ids,
)
from manager.reboots import requests
from manager.reboots.plan import reboot_effects, reboot_plan, reboot_risks
from manager.reboots.status import reboot_status
from manager.state.keyed_changes import delete, put
from manager.store.tables import tables_of
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.reboots import RebootRequest, RebootStatus
from shoal.model.api.routes import shoal_routes
from shoal.model.changes import Change, Group, Update
from shoal.model.errors import Conflict, FailedPrecondition, InvalidArgument
from shoal.model.nodes.reboots import (
    CANCEL_COMMAND,
    QUEUE,
    SCHEDULE,
    QueueState,
    RebootSchedule,
    RollingReboot,
)
from shoal.model.objects import Node


class RebootHandlers:
    """The handlers of the rolling reboot. They only write records; the leader acts on them."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._view = backend.operations.memory

    @handles(shoal_routes.REBOOT_STATUS)
    async def status(self, call: Call) -> web.StreamResponse:
        return call.json(reboot_status((await self._backend.read(call)).memory))

    @handles(shoal_routes.REBOOT_PLAN)
    async def plan(self, call: Call) -> web.StreamResponse:
        request = await call.body(RebootRequest)
        operations = await self._backend.read(call)
        now, leader = self._backend.clock.now(), self._backend.leader()
        if request.cron:
            requests.new_schedule(self._view, request, now)
        nodes = self._nodes(request)
        today = await asyncio.to_thread(tables_of, self._view.objects())
        plan = await asyncio.to_thread(reboot_plan, today, nodes, leader, now, operations.ids)
        shown = confirmations(operations, reboot_effects(today, nodes))
        risks = with_ids(operations, plan.risks)
        return call.json(structs.replace(plan, risks=risks, confirmations=shown))

    def _nodes(self, request: RebootRequest) -> list[Node]:
        selection, leader = requests.selection_of(request), self._backend.leader()
        nodes = requests.chosen_nodes(self._view, selection, request.nodes, leader)
        requests.check_nodes(self._view, nodes)
        return nodes

    @handles(shoal_routes.REBOOT_START)
    async def start(self, call: Call) -> web.StreamResponse:
        request = await call.body(RebootRequest)
        view = self._view
        if request.cron:
            path = shoal_routes.REBOOT_SCHEDULE_SET.path()
            raise InvalidArgument(f"this route reboots at once: send a schedule to {path}")
        uid, now = self._backend.operations.ids.new(), self._backend.clock.now()

        def begin() -> tuple[Change, ...]:
            nodes, last = self._nodes(request), view.keyed(RollingReboot, QUEUE)
            if last is not None and last.is_running:
                raise Conflict(
                    "a rolling reboot is running: `shoal node reboot --status` shows it, and"
                    f" `{CANCEL_COMMAND}` ends it"
                )
            if not nodes:
                raise FailedPrecondition("no node needs a reboot")
            require_shown(self._backend.operations, call, reboot_effects(view, nodes))
            require_query_consent(self._backend.operations, call, reboot_risks(view, nodes))
            selection = requests.selection_of(request)
            return (put(view, requests.new_queue(view, selection, nodes, uid, now)),)

        return call.json(await self._write(begin, "start"))

    @handles(shoal_routes.REBOOT_CANCEL)
    async def cancel(self, call: Call) -> web.StreamResponse:
        def end() -> tuple[Change, ...]:
            queue, now = self._view.keyed(RollingReboot, QUEUE), self._backend.clock.now()
            if queue is None or queue.state not in (QueueState.RUNNING, QueueState.STOPPED):
                return ()
            return (Update(requests.ended(queue, QueueState.CANCELLED, "", now)),)

        return call.json(await self._write(end, "cancel"))

    @handles(shoal_routes.REBOOT_SCHEDULE_SET)
    async def set_schedule(self, call: Call) -> web.StreamResponse:
        request = await call.body(RebootRequest)
        view = self._view
        now = self._backend.clock.now()

        def replace() -> tuple[Change, ...]:
            return (put(view, requests.new_schedule(view, request, now)),)

        return call.json(await self._write(replace, "schedule"))

    @handles(shoal_routes.REBOOT_SCHEDULE_REMOVE)
    async def remove_schedule(self, call: Call) -> web.StreamResponse:
        def remove() -> tuple[Change, ...]:
            return delete(self._view, RebootSchedule, SCHEDULE)

        return call.json(await self._write(remove, "schedule"))

    async def _write(
        self, decide: Callable[[], tuple[Change, ...]], reason: str
    ) -> RebootStatus:
        await self._backend.operations.writer.write(lambda: (Group(decide(), reason), None))
        return reboot_status(self._view)
