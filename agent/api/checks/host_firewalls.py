"""`/shoal/host-firewalls`: the findings of `shoal doctor`, for a problem of the ingress."""

import asyncio

from aiohttp import web

from shoal.common.cluster.advertise import mesh_address
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.common.host.config import HostConfig
from shoal.common.host.firewall_rules import firewall_findings
from shoal.common.linux.programs import run_program
from shoal.model.api.node_checks.ingress_checks import FirewallFinding
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import Unavailable


class HostFirewallHandlers:
    """Reads the host's other firewalls, one request at a time. It changes none."""

    def __init__(self, host: HostConfig) -> None:
        self._host = host
        self._reading = asyncio.Lock()

    @handles(shoal_routes.HOST_FIREWALLS)
    async def findings(self, call: Call) -> web.StreamResponse:
        async with self._reading:
            return call.json(await asyncio.to_thread(self._read))

    def _read(self) -> list[FirewallFinding]:
        vxlan_port = None if mesh_address(self._host) else self._host.vxlan_port
        try:
            return list(firewall_findings(run_program, self._host.link_prefix, vxlan_port))
        except ValueError as error:  # nft can end in the middle of a rule that it cannot show
            raise Unavailable(f"the output of nft cannot be read: {error}") from error
