"""Keeps the user API port open for the dashboard, users with a certificate, and git sources.

The rest of this package is imported lazily, when the port first opens.
"""

import asyncio
import contextlib
import errno
from collections.abc import Sequence
from functools import partial

import structlog

from manager.access.control import AccessControl, describe_taken
from manager.access.ownership import owner_of
from manager.admission.deployer_write_checks import StoreLimits
from manager.admission.host_resources import HostResources
from manager.api.backend import Backend
from manager.control.plan_context import current_plan
from manager.reviews.rights import written_review_app
from shoal.common.aio.late_imports import import_in_thread
from shoal.common.aio.waiting import wait_for_event
from shoal.common.engine_http.callers import caller_is_limited
from shoal.common.host.config import HostConfig
from shoal.model.access.records import (
    AccessSettings,
    AppUser,
    DeployerImages,
    DeployerSidecar,
    PrivateRouteNames,
    User,
)
from shoal.model.apps.settings import AppSettings, VersionSources
from shoal.model.apps.withheld import WithheldSettings
from shoal.model.changes import Change, Delete
from shoal.model.errors import ClusterError
from shoal.model.git.sources import GitSource
from shoal.model.objects import KeyedObject, Node, Secret, Service
from shoal.model.public_addresses import NodeAddresses
from shoal.model.spec.service import ServiceSpec

_log = structlog.get_logger(__name__)

_LIMITING_KINDS: tuple[type[KeyedObject], ...] = (
    AppUser,
    DeployerImages,
    DeployerSidecar,
    PrivateRouteNames,
)
_RETRY_SECONDS = 2.0
_RENEWAL_CHECK_SECONDS = 86400.0


def limit_writes(backend: Backend, config: HostConfig) -> None:
    """Install the deployer checks on store writes, even while the port is closed."""
    backend.operations.writer.admit = partial(_admit, backend, config)
    backend.operations.writer.privileges = partial(_privileges, backend, config)
    backend.operations.writer.known_privileges = lambda view, spec: _limits(
        backend, config
    ).known_privileges(view, spec)


async def _admit(
    backend: Backend, config: HostConfig, changes: Sequence[Change]
) -> Sequence[Change]:
    memory = backend.operations.memory
    has_records = any(map(memory.all_keyed, _LIMITING_KINDS))
    records: Sequence[Change] = ()
    if caller_is_limited() or has_records or written_review_app(memory, changes):
        records = await _limits(backend, config).admit(changes)
    return records if current_plan() else (*records, *await _withholding(backend, changes))


async def _withholding(backend: Backend, changes: Sequence[Change]) -> list[Change]:
    """Return the writes that begin or end the withholding of settings with these changes."""
    operations, apps, decided = backend.operations, set[str](), set[str]()
    for change in changes:
        if isinstance(stored := change.object, Service | Secret):
            owners = {owner_of(stored)}
            if isinstance(stored, Service) and (old := operations.memory.service(stored.id)):
                if old.spec == stored.spec and not isinstance(change, Delete):
                    continue
                owners.add(owner_of(old))
            apps |= {app for app in owners if operations.memory.keyed(AppSettings, app)}
        elif isinstance(stored, AppSettings | VersionSources | WithheldSettings):
            app = stored.id.split("/")[1]
            if isinstance(stored, WithheldSettings):  # a removal, a recovery or a plan
                decided.add(app)
            elif isinstance(stored, AppSettings) or operations.memory.keyed(AppSettings, app):
                apps.add(app)
    records: list[Change] = []
    for app in sorted(apps - decided):
        await import_in_thread("manager.apps.files.withholding")
        from manager.apps.files.withholding import Withholding

        withholding = Withholding(operations, operations.memory, app)
        records += await withholding.changes_with(changes, backend.clock.now())
    return records


async def _privileges(backend: Backend, config: HostConfig, spec: ServiceSpec) -> list[str]:
    return await _limits(backend, config).privileges(spec)


def _limits(backend: Backend, config: HostConfig) -> StoreLimits:
    return StoreLimits(backend.access, HostResources(backend.access, backend.agents, config))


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
    await import_in_thread("manager.gateway.server")
    from manager.gateway.server import DashboardServer

    access, host = backend.access, config.listen_address
    async with DashboardServer(backend, config) as server:
        try:
            listening = await asyncio.start_server(server.accept, host, port, backlog=1024)
        except OSError as error:
            reason = access.listener.error
            if f" {port}/" not in reason:  # looking for the port's owner is slow
                reason = await asyncio.to_thread(_describe, error, port)
                _log.warning("dashboard cannot listen", reason=reason)
            access.listener.report(host, None, reason)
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
