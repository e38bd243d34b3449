"""Reports the shares of running containers that do not respond."""

import asyncio
from pathlib import Path
from typing import NoReturn

from agent.engine.engine import Engine
from shoal.common.host.host_problems import HostProblems
from shoal.common.host.share_watch import FOR_CONTAINERS, watch_shares


async def watch_container_shares(engine: Engine) -> NoReturn:
    async def used() -> set[Path]:
        running = (container.record for container in engine.registry if container.state.running)
        sources = {m.source for record in running for m in record.mounts if record.is_remote(m)}
        if not sources:
            return set()
        remote = await engine.plugins.remote_mounts()
        holders = await asyncio.to_thread(lambda: list(map(remote.holder, sources)))
        return {mount.mount_point for mount in holders if mount is not None}

    await watch_shares(HostProblems(engine.run_directory), FOR_CONTAINERS, used)
