"""Runs the agent's mesh from a state directory, until its input ends."""

import asyncio
import sys

from agent.mesh.host_mesh import Mesh
from shoal.common.host.config import HostConfig


async def main(state: str, instance: str) -> None:
    async with Mesh(HostConfig(state=state, instance=instance)).running():
        await asyncio.to_thread(sys.stdin.read)


asyncio.run(main(*sys.argv[1:]))
