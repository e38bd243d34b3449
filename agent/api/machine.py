"""`/shoal/v1/machine/reboot`: the leader's check and order in a rolling reboot."""

import asyncio
from collections.abc import Awaitable, Callable

from aiohttp import web

from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.reboots import RebootCheck, RebootOrder
from shoal.model.api.routes import shoal_routes
from shoal.model.shutdowns import MachineReport


class MachineHandlers:
    """Reboots this machine at most once, however late or often an order arrives."""

    def __init__(
        self,
        report: Callable[[], MachineReport],
        reboot: Callable[[], Awaitable[None]],
        find_obstacle: Callable[[], Awaitable[str]],
    ) -> None:
        self._report = report
        self._reboot = reboot
        self._find_obstacle = find_obstacle
        self._lock = asyncio.Lock()
        self._has_begun = False

    @handles(shoal_routes.MACHINE_REBOOT_CHECK)
    async def check(self, call: Call) -> web.StreamResponse:
        return call.json(RebootCheck(obstacle=await self._find_obstacle()))

    @handles(shoal_routes.MACHINE_REBOOT)
    async def reboot(self, call: Call) -> web.StreamResponse:
        order = await call.body(RebootOrder)
        async with self._lock:
            machine = self._report()
            is_under_way = self._has_begun or machine.is_shutting_down
            if order.boot_id == machine.boot_id and not is_under_way:
                await self._reboot()
                self._has_begun = True
        return call.empty(204)
