"""The host's routes for restoring a backup; all work without a running manager."""

import asyncio
from pathlib import Path

from aiohttp import web
from msgspec.structs import replace

from agent.cluster.join_and_leave import JoinAndLeave
from agent.cluster.node_lifecycle import NodeLifecycle
from agent.cluster.tasks.task_journal import Journal
from agent.engine.engine import Engine
from agent.engine.tasks import task_volumes
from shoal.common.engine_http import reverse_proxy
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.callers import caller_headers
from shoal.common.engine_http.router import handles
from shoal.common.engine_http.unix_client import LOCAL_MANAGER, UnixClient
from shoal.model.api.routes import shoal_routes
from shoal.model.cluster_backups import HostState, backup_exceeds_quota
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.formats.units import parse_size
from shoal.model.objects import NodeDescription, NodeReport

_UPLOAD_PER_QUOTA = 2
"""Limits an upload, as a multiple of `store_quota`. The manager applies the exact limit.

A backup of data that does not compress is slightly larger than that data.
"""
_LINE_BYTES = 512 << 10


class RestoreHandlers:
    """Handlers for restoring and verifying a backup."""

    def __init__(
        self,
        membership: NodeLifecycle,
        commands: JoinAndLeave,
        engine: Engine,
        manager_socket: Path,
    ) -> None:
        self._membership = membership
        self._commands = commands
        self._engine = engine
        self._manager = UnixClient(LOCAL_MANAGER, manager_socket, caller_headers, max_idle=0)

    @handles(shoal_routes.HOST_STATE)
    async def host_state(self, call: Call) -> web.StreamResponse:
        if self._membership.removed:
            raise FailedPrecondition(self._membership.removed)
        return call.json(await self._state())

    @handles(shoal_routes.BACKUP_RESTORE)
    async def restore(self, call: Call) -> web.StreamResponse:
        has_origin = call.flag("origin")
        answer = await self._commands.restore_backup(
            await self._snapshot(call, after_line=has_origin),
            await self._state(),
            call.text("advertise"),
            force=call.flag("force"),
            has_origin=has_origin,
        )
        return call.json_bytes(answer)

    @handles(shoal_routes.RECREATE)
    async def recreate(self, call: Call) -> web.StreamResponse:
        body = await self._snapshot(call, after_line=True)
        address = call.text("advertise")
        return call.json_bytes(
            await self._commands.recreate(body, await self._state(), address)
        )

    @handles(shoal_routes.BACKUP_VERIFY)
    async def verify(self, call: Call) -> web.StreamResponse:
        if self._membership.is_manager:
            return await reverse_proxy.forward(call, self._manager)
        snapshot = await self._snapshot(call)
        state = await self._state()
        return call.json_bytes(await self._commands.verify_backup(snapshot, state))

    async def _state(self) -> HostState:
        agent, config = self._membership.agent, self._membership.config
        if agent is not None:
            state = agent.host_state()
        else:  # a host that has lost its identity may still have its journal and containers
            last = await asyncio.to_thread(Journal(Path(config.state)).load)
            report = NodeReport(description=NodeDescription(hostname=config.hostname))
            state = HostState(
                stamp=last.stamp,
                assignments=last.assignments,
                statuses=last.statuses,
                report=report,
            )
        volumes = self._engine.volumes
        # The report includes plugin volumes, but its length is limited.
        names = {*(volume.name for volume in volumes), *volumes.report.local}
        outdated = dict(volumes.outdated)
        return replace(
            state,
            volumes=tuple(sorted(names - outdated.keys())),
            outdated_volumes=tuple(outdated.values()),
            task_volumes=tuple(task_volumes.of_tasks(self._engine)),
        )

    async def _snapshot(self, call: Call, *, after_line: bool = False) -> bytes:
        """Read the whole backup first, so that a failed upload never stops a manager."""
        # Not `raw_body`: a large backup over a slow link would exceed its timeout.
        chunks, size = [], 0
        quota = parse_size(self._membership.config.store_quota)
        async for chunk in call.chunks(1 << 16):
            chunks.append(chunk)
            size += len(chunk)
            if max(size, call.request.content_length or 0) > _UPLOAD_PER_QUOTA * quota:
                raise backup_exceeds_quota(quota)
        snapshot = await asyncio.to_thread(b"".join, chunks)
        start = snapshot.find(b"\n", 0, _LINE_BYTES) + 1 if after_line else 0
        if not snapshot.startswith(b"\x1f\x8b", start):
            raise InvalidArgument("the body must be the decrypted content of a backup file")
        return snapshot
