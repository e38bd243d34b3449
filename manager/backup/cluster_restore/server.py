"""Serves `founding.sock` for a manager that was started to restore or verify a backup."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

from aiohttp import web
from msgspec.structs import replace

from manager.backup.cluster.verification import verify
from manager.backup.cluster_restore.restorer import Restorer
from manager.cluster_objects.wait_until import wait_until
from manager.store.memory import Memory
from shoal.common.engine_http.body import decode
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.pki.identity import Identity
from shoal.model.api.routes import shoal_routes
from shoal.model.backups.recreation import Origin
from shoal.model.cluster_backups import HostState
from shoal.model.errors import NotFound
from shoal.model.objects import Node

_FOLLOW_SECONDS = 15.0
_RETURN_SECONDS = 60.0
_CHUNK_BYTES = 1 << 16


async def restore_and_serve(
    restorer: Restorer,
    own: HostState,
    be_manager: Callable[[Identity], Awaitable[None]],
    ready: Callable[[], Awaitable[Memory]],
) -> None:
    """Restore an uploaded backup, then run as a manager through `be_manager`."""
    restored: asyncio.Future[Identity] = asyncio.get_running_loop().create_future()
    try:
        present = restorer.identities.load()
    except NotFound:
        present = None

    async def restore(call: Call) -> web.StreamResponse:
        chunks, force = call.chunks(_CHUNK_BYTES), call.flag("force")
        origin = Origin()
        if call.flag("origin"):
            origin, chunks = await _split_origin(chunks)
        result = await restorer.restore(chunks, own, present, origin.passphrase, force=force)
        restored.set_result(result.identity)
        memory = await ready()

        def absent() -> list[Node]:
            return [n for n in memory.nodes() if n.id in result.survivors and n.manager is None]

        def all_follow() -> bool:
            return all(
                node.is_connected for node in memory.nodes() if node.id in result.followers
            )

        await wait_until(memory, all_follow, _FOLLOW_SECONDS)
        await wait_until(memory, lambda: not absent(), _RETURN_SECONDS)
        late = (f"{node.name} is not a manager yet: see `shoal node ls`" for node in absent())
        return call.json(replace(result.report, notes=(*result.report.notes, *late)))

    async def recreate(call: Call) -> web.StreamResponse:
        origin, chunks = await _split_origin(call.chunks(_CHUNK_BYTES))
        identity, contents = await restorer.recreate(chunks, own, origin)
        restored.set_result(identity)
        await ready()
        return call.json(contents)

    async def verify_only(call: Call) -> web.StreamResponse:
        return call.json(await verify(restorer.config, call.chunks(_CHUNK_BYTES), Memory()))

    router = Router()
    router.bind(shoal_routes.BACKUP_RESTORE, restore)
    router.bind(shoal_routes.RECREATE, recreate)
    router.bind(shoal_routes.BACKUP_VERIFY, verify_only)
    async with EngineServer(router) as server:
        await server.serve_unix(Path(restorer.config.run) / "founding.sock", mode=0o600)
        await be_manager(await restored)


async def _split_origin(chunks: AsyncIterator[bytes]) -> tuple[Origin, AsyncIterator[bytes]]:
    """Decode the first line, and return the rest. The agent has limited the line's length."""
    start = b""
    while b"\n" not in start and (chunk := await anext(chunks, b"")):
        start += chunk
    line, _, begun = start.partition(b"\n")

    async def rest() -> AsyncIterator[bytes]:
        yield begun
        async for chunk in chunks:
            yield chunk

    return decode(line, Origin), rest()
