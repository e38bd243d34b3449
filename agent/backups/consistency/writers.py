"""Finds the containers that write to a volume, for a read of it."""

import asyncio
from contextlib import suppress
from functools import partial

from agent.backups.consistency.consistent_read import Writers
from agent.backups.consistency.open_files import open_files
from agent.backups.pauses import paused
from agent.engine.engine import Engine
from agent.engine.volume_replacement import running_writers
from shoal.model.errors import Conflict, NotFound

NO_PAUSE_OF_MEMBERS = "pausing a member could start a failover"


async def writers_of(engine: Engine, volume: str, *, is_member: bool) -> Writers:
    containers, pids = partial(running_writers, engine, volume), list[int]()
    for container in containers():
        with suppress(Conflict, NotFound):  # it has just exited
            pids += await engine.runtime.pids(container.id)
    files = await asyncio.to_thread(open_files, pids)
    if is_member:
        return Writers(files, None, NO_PAUSE_OF_MEMBERS)
    return Writers(files, partial(paused, engine, containers))
