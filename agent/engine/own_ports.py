"""Lists the ports of a container's own processes, apart from others in its namespace."""

import asyncio

from agent.engine.container import Container
from agent.engine.engine import Engine
from agent.network.connections.listening_sockets import server_ports
from shoal.model.errors import Conflict


async def own_ports(engine: Engine, container: Container) -> list[int]:
    """Return the TCP and UDP ports on which the container serves; none after its exit."""
    try:
        pids = await engine.runtime.pids(container.id)
    except Conflict:
        return []
    return await asyncio.to_thread(server_ports, pids)
