"""`/shoal/floating-ip`: reports whether this host can hold an IP address, or does."""

import asyncio

from aiohttp import web

from agent.floating_ip.state import FloatingHost
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import Unavailable
from shoal.model.ingress.floating_ip import check_floating_address


class FloatingIPHandlers:
    """Handler that returns a `FloatingReport`."""

    def __init__(self, host: FloatingHost) -> None:
        self._host = host

    @handles(shoal_routes.FLOATING_IP_REPORT)
    async def report(self, call: Call) -> web.StreamResponse:
        address, probe = call.text("address"), call.flag("probe")
        check_floating_address(address)
        try:
            return call.json(await asyncio.to_thread(self._host.report, address, probe=probe))
        except OSError as error:
            raise Unavailable(f"cannot ask the LAN for {address}: {error}") from error
