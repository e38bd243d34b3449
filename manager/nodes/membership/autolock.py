"""Autolock: waits for the unlock key, and encrypts the data key on disk.

A locked manager cannot decrypt the store, so it serves only `POST /swarm/unlock`, on
`locked.sock` for the agent of this host. Its etcd member keeps voting, so the reboot of several
managers costs no quorum; secrets in etcd are encrypted anyway.
"""

import asyncio
from contextlib import suppress
from pathlib import Path

import structlog
from aiohttp import web

from manager.ca.authorities import Authorities
from manager.nodes.membership.secret_files import ManagerFiles
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.common.host.config import HostConfig
from shoal.common.host.data_key_files import is_locked
from shoal.common.linux.checked_reads import DamagedFile
from shoal.model.api.routes import docker_routes
from shoal.model.spec.cluster import UnlockRequest

_log = structlog.get_logger(__name__)


async def wait_for_unlock(config: HostConfig, files: ManagerFiles) -> None:
    """Wait until the data key is available; return immediately if not locked."""
    if not is_locked(config):
        return
    opened = asyncio.Event()
    with suppress(DamagedFile):  # it is reported, and users can put the file back
        files.check_sealed_key()

    async def unlock(call: Call) -> web.StreamResponse:
        request = await call.body(UnlockRequest)
        await asyncio.to_thread(files.unlock, request.unlock_key)
        opened.set()
        return call.empty(200)

    router = Router()
    router.bind(docker_routes.SWARM_UNLOCK, unlock)
    async with EngineServer(router) as server:
        await server.serve_unix(Path(config.run) / "locked.sock", mode=0o600)
        _log.warning("locked: waiting for the unlock key")
        await opened.wait()
    _log.info("unlocked")


async def follow_autolock(
    authorities: Authorities, files: ManagerFiles, data_key: bytes
) -> None:
    """Controller: encrypt or decrypt the data key on disk, per the autolock setting."""
    await asyncio.to_thread(files.apply_autolock, data_key, authorities.secrets().unlock_key)
