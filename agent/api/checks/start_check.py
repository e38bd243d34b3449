"""`/shoal/start-check`: lists, for a dry run, why a task could not start on this node."""

import asyncio
import os
import socket
from collections.abc import Callable, Iterator
from functools import partial

import msgspec
from aiohttp import web

from agent.api.checks.host_paths import path_states
from agent.engine.limits import check_cpu_limit
from agent.network.desired_state import ANY_ADDRESS, PortBinding
from agent.network.local_networks import parse_vlan
from agent.network.published_ports.reservation import check_available
from agent.plugins.host import HostPlugins
from agent.runtime.oci import cdi
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.node_checks.host_paths import PathKind
from shoal.model.api.node_checks.start_check import MAX_PORTS, NodeNeeds
from shoal.model.api.routes import shoal_routes
from shoal.model.errors import ClusterError, InvalidArgument


class StartCheckHandlers:
    """Lists the problems that would prevent a task from starting on this host."""

    def __init__(self, plugins: HostPlugins) -> None:
        self._plugins = plugins

    @handles(shoal_routes.START_CHECK)
    async def check(self, call: Call) -> web.StreamResponse:
        needs = _parse(call.text("needs"))
        found = await asyncio.to_thread(lambda: list(_obstacles(needs, os.cpu_count() or 1)))
        states = await path_states(self._plugins, needs.directories)
        found += (
            f"{path} does not exist, and a volume binds it: create it"
            for path, state in states.items()
            if state.kind is PathKind.MISSING
        )
        found += (
            f"share {state.missing_share} is not mounted, and a volume binds {path}: mount it"
            for path, state in states.items()
            if state.missing_share
        )
        return call.json(found)


def _parse(text: str) -> NodeNeeds:
    try:
        needs = msgspec.json.decode(text, type=NodeNeeds)
    except msgspec.MsgspecError as error:
        raise InvalidArgument(f"needs: {error}", field="needs") from error
    if len(needs.ports) > MAX_PORTS or not all(0 < port.number < 65536 for port in needs.ports):
        raise InvalidArgument(
            f"needs: give at most {MAX_PORTS} ports, from 1 to 65535", field="needs"
        )
    return needs


def _obstacles(needs: NodeNeeds, cpus: int) -> Iterator[str]:
    """Yield the reasons why a container with these needs could not start here."""
    checks: list[Callable[[], object]] = [partial(check_cpu_limit, needs.nano_cpus, cpus)]
    if needs.device_requests:
        checks.append(lambda: cdi.edits_for(needs.device_requests, cdi.read_devices()))
    for port in needs.ports:
        binding = PortBinding(
            protocol=port.protocol,
            container_port=port.number,
            host_port=port.number,
            host_ip=port.address or ANY_ADDRESS,
        )
        checks.append(partial(check_available, binding))
    for check in checks:
        try:
            check()
        except ClusterError as error:
            yield str(error)
    present = {name for _, name in socket.if_nameindex()}
    for name in needs.interfaces:
        vlan = parse_vlan(name)
        if name not in present and (vlan is None or vlan.lower not in present):
            yield f"it has no interface {name}, the parent of a network"
