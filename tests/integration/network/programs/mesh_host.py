"""Runs the agent's mesh from a state directory, until its input ends.

Each line of the input names a file, to which it writes its status with measured MTUs.
"""

import asyncio
import sys
from pathlib import Path

import msgspec

from agent.loops import LoopRunner
from agent.mesh.host_mesh import Mesh
from shoal.common.host.config import HostConfig
from shoal.common.linux.synced_files import replace_file


async def main(state: str, instance: str) -> None:
    mesh = Mesh(HostConfig(state=state, instance=instance), LoopRunner(state).run, lambda: None)
    async with mesh.running():
        while file := (await asyncio.to_thread(sys.stdin.readline)).strip():
            status = await mesh.status(measure_mtu=True)
            replace_file(Path(file), msgspec.json.encode(status), sync="none")


asyncio.run(main(*sys.argv[1:]))
