"""Serves `founding.sock` for a manager that was started to restore or verify a backup."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from pathlib import Path

from aiohttp import web

from manager.backup.verification import verify
from manager.control.wait_until import wait_until
from manager.membership.port_probe import is_listening, probe_all
from manager.restore.restorer import Restorer
from manager.store.memory import Memory
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.identity import Identity
from shoal.model.backup import RESTORE_PATH, VERIFY_PATH, HostState
from shoal.model.errors import NotFound
from shoal.model.ids import NodeID

_FOLLOW_SECONDS = 15.0
_POLL_SECONDS = 0.1
_CHUNK_BYTES = 1 << 16


async def restore_and_serve(
    restorer: Restorer,
    own: HostState,
    be_manager: Callable[[Identity], Awaitable[None]],
    ready: Callable[[], Awaitable[Memory]],
) -> None:
    """Wait for a backup, then run `be_manager`; `ready` returns once that serves."""
    restored: asyncio.Future[Identity] = asyncio.get_running_loop().create_future()
    try:
        present = restorer.identities.load()
    except NotFound:
        present = None

    async def restore(call: Call) -> web.StreamResponse:
        chunks, force = call.chunks(_CHUNK_BYTES), call.flag("force")
        result = await restorer.restore(chunks, own, present, force=force)
        restored.set_result(result.identity)
        memory = await ready()

        def all_follow() -> bool:
            return all(one.is_connected for one in memory.nodes() if one.id in result.followers)

        await wait_until(memory, all_follow, _FOLLOW_SECONDS)
        await _until_stopped(result.demoted)
        return call.json(result.report)

    async def verify_only(call: Call) -> web.StreamResponse:
        return call.json(await verify(restorer.config, call.chunks(_CHUNK_BYTES), Memory()))

    router = Router()
    router.add("POST", RESTORE_PATH, restore)
    router.add("POST", VERIFY_PATH, verify_only)
    async with EngineServer(router) as server:
        await server.serve_unix(Path(restorer.config.run) / "founding.sock", mode=0o600)
        await be_manager(await restored)


async def _until_stopped(managers: Mapping[NodeID, str]) -> None:
    """One that is promoted before it has become a worker would go on with its old store."""
    with suppress(TimeoutError):
        async with asyncio.timeout(_FOLLOW_SECONDS):
            while True:
                if not any((await probe_all(is_listening, managers)).values()):
                    return
                await asyncio.sleep(_POLL_SECONDS)
