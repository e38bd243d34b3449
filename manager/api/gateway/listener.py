"""Keeps the user API port open for the dashboard, users with a certificate, and git sources.

The rest of this package is imported lazily, when the port first opens.
"""

import asyncio
import contextlib
import errno

import structlog

from manager.access.control import AccessControl, describe_taken
from manager.api.backend import Backend
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.aio.tcp_servers import require_sockets
from shoal.common.aio.waiting import wait_for_event
from shoal.common.host.config import HostConfig
from shoal.model.access.records import (
    AccessSettings,
    AppUser,
    User,
)
from shoal.model.errors import ClusterError
from shoal.model.git.sources import GitSource
from shoal.model.nodes.public_addresses import NodeAddresses
from shoal.model.objects import Node

_log = structlog.get_logger(__name__)

_RETRY_SECONDS = 2.0
_RENEWAL_CHECK_SECONDS = 86400.0


async def listen_when_wanted(backend: Backend, config: HostConfig) -> None:
    """Open and close the port as the settings change, until cancelled."""
    access = backend.access
    with access.operations.memory.woken_by(AccessSettings, User, AppUser, GitSource) as changed:
        while True:
            changed.clear()
            if (port := access.settings.wanted_port()) is None:
                access.listener.report("", None)
                await changed.wait()
            else:
                await _listen(backend, config, port)


async def _listen(backend: Backend, config: HostConfig, port: int) -> None:
    await import_in_thread("manager.api.gateway.server")
    from manager.api.gateway.server import DashboardServer

    access, host = backend.access, config.listen_address
    async with DashboardServer(backend, config) as server:
        try:
            listening = await asyncio.start_server(server.accept, host, port, backlog=1024)
            require_sockets(listening.sockets, host, port)
        except OSError as error:
            reason = access.listener.error
            if access.listener.refused_port != port:  # looking for the port's owner is slow
                reason = await asyncio.to_thread(_describe, error, port)
                _log.warning("dashboard cannot listen", reason=reason)
            access.listener.report_refusal(host, port, reason)
            await asyncio.sleep(_RETRY_SECONDS)
            return
        with contextlib.closing(listening):
            _log.info("dashboard listening", port=port)
            access.listener.report(host, port)
            await _keep_certificate_current(access, port)
        access.listener.report(host, None)


async def _keep_certificate_current(access: AccessControl, port: int) -> None:
    """Renew the certificate as needed; return when the port is no longer wanted."""
    with access.operations.memory.woken_by(
        AccessSettings, User, AppUser, GitSource, Node, NodeAddresses
    ) as changed:
        while access.settings.wanted_port() == port:
            changed.clear()
            pause = _RENEWAL_CHECK_SECONDS
            try:
                await access.settings.change()
            except ClusterError as error:
                _log.info("dashboard's certificate not renewed yet", reason=str(error))
                pause = _RETRY_SECONDS
            await wait_for_event(changed, pause)


def _describe(error: OSError, port: int) -> str:
    if error.errno != errno.EADDRINUSE:
        return f"port {port}/tcp cannot be opened: {error.strerror}"
    return describe_taken(port)
