"""Gives an app's volumes the files of another major version of PostgreSQL, for its rollout.

A new leader runs the job again from its start. A node skips what it has already swapped.
"""

import asyncio
from collections.abc import Iterator
from contextlib import AsyncExitStack, nullcontext
from datetime import timedelta

from msgspec.structs import replace

from manager.backup.volume_restore.app_swap import AppSwap, swap_of
from manager.backup.volume_restore.rights import check_caller
from manager.backup.volume_restore.stop_snapshots import (
    Locked,
    keeping_snapshots,
    save_other_volumes,
)
from manager.backup.volumes.job_tools import JobTools, failure_text
from manager.backup.volumes.node_jobs import StagedRestore
from manager.backup.volumes.volume_users import services_using
from manager.cluster_objects.wait_until import wait_until
from manager.orchestration.scheduler.volume_claims import report_of
from manager.state.keyed_changes import edit, put
from manager.state.view import View, is_stopped
from shoal.common.aio.copy_watch import replacing_data
from shoal.common.engine_http.callers import acting_as
from shoal.model.api.volume_transfer import VolumeHold
from shoal.model.apps.backup_or_restore import KeptSnapshot
from shoal.model.apps.data_upgrades import DataSwitch, DataUpgrades, KeptCopy
from shoal.model.apps.versions import app_of
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.changes import Change
from shoal.model.errors import ClusterError, Conflict, Unavailable
from shoal.model.rollouts import AppRollout
from shoal.model.volumes.copy_progress import CopyKind
from shoal.model.volumes.locations import OutdatedCopy, VolumeClaim, copy_name

NODE_WAIT = timedelta(minutes=10)
"""How long a job waits for a node that may have swapped the files."""
_RETRY_SECONDS = 2.0
_REPORT_SECONDS = 60.0
_KEPT_COPIES = 30


def due_switches(view: View) -> Iterator[DataUpgrades]:
    """Yield the records whose switches a rollout waits for, unless a restore makes them."""
    restores = {restore.run for restore in view.all_keyed(AppRestore)}
    for record in view.all_keyed(DataUpgrades):
        if record.job not in restores and swap_of(view, record.app, record.job):
            yield record


class Switches:
    """The switches of one `DataWork`. A restore of other volumes calls the single steps."""

    def __init__(self, tools: JobTools, app: str, job: str) -> None:
        self._tools = tools
        self._view = tools.memory
        self._app = app
        self._swap = AppSwap(tools, app, job)
        record = self._view.keyed(DataUpgrades, app)
        self._switches = record.switches if record is not None and record.job == job else ()
        self._staged: list[StagedRestore] = []
        self._snapshots: tuple[KeptSnapshot, ...] = ()

    async def run(self, locked: Locked) -> None:
        error, is_unchanged = "", False
        try:
            await self._replace_with_retries(locked)
        except Exception as failure:  # noqa: BLE001 - stored for the user
            error, is_unchanged = failure_text(failure), await self._is_unchanged()

        def ending() -> list[Change]:
            changes = self._swap.ending(error, is_unchanged=is_unchanged)
            return [*changes, *self.recording()] if changes and not error else changes

        await self._tools.commit.write_decided("upgrade of data", ending)

    async def _replace_with_retries(self, locked: Locked) -> None:
        deadline = None
        while True:
            try:
                async with self._tools.copies.running(CopyKind.UPGRADE, app=self._app):
                    with (
                        replacing_data()
                        if self._swap.work.has_begun_swapping
                        else nullcontext()
                    ):
                        return await self._replace(locked)
            except Unavailable as error:
                deadline = deadline or self._tools.clock.now() + NODE_WAIT
                if not self._swap.work.has_begun_swapping or self._tools.clock.now() > deadline:
                    raise
                await self._swap.show(f"Waiting: {error}")
                await asyncio.sleep(_RETRY_SECONDS)

    async def _replace(self, locked: Locked) -> None:
        await self.check()
        await self._swap.stop_services()
        await self._save_other_volumes(locked)
        async with AsyncExitStack() as stack:
            await self.stage(stack)
            stack.enter_context(replacing_data())
            await self._swap.show("Swapping the files")
            await self._tools.commit.write_decided("upgrade of data", self._swap.beginning)
            await self.swap()
        compared = "; ".join(filter(None, (staged.compared for staged in self._staged)))
        await self._swap.show(compared and f"the same in both versions: {compared}")

    async def _save_other_volumes(self, locked: Locked) -> None:
        work, switched = self._swap.work, {switch.volume for switch in self._switches}
        if self._snapshots or all(s.name in switched for s in work.backup.snapshots):
            return
        await self._swap.show("Backing up the last changes of the other volumes")
        try:
            self._snapshots = await save_other_volumes(self._tools, locked, work, switched)
        except ClusterError as error:
            warning = (
                f"the other volumes of {self._app} were not backed up after the app stopped, so"
                f" a rollback with data returns to the earlier backup {work.backup.id}: {error}"
            )
            await self._swap.warn((warning,))

    async def check(self) -> None:
        """Fetch the images, and refuse what is known to fail, while the app still runs."""
        for switch in self._switches:
            await self._check_still_wanted(switch)
            await self._swap.show(f"Checking volume {switch.volume}")
            if warnings := await self._tools.node_jobs.check_switch(self._app, switch):
                await self._swap.warn(warnings)

    async def stage(self, stack: AsyncExitStack) -> None:
        """Prepare the files, which last as long as `stack`. The app must have stopped."""
        self._staged = []
        for switch in self._switches:
            staging = self._tools.node_jobs.stage_switch(self._app, switch, self._swap.show)
            self._staged.append(await stack.enter_async_context(staging))
            await self._swap.warn(self._staged[-1].warnings)
        for switch in self._switches:
            await self._check_still_wanted(switch)

    async def swap(self) -> None:
        def are_reported() -> bool:  # or their records as outdated copies would be deleted
            return not any(
                report_of(self._view, s.node_id).lacks(s.copy) for s in self._switches
            )

        for staged in self._staged:
            await staged.swap()
        await wait_until(self._view, are_reported, _REPORT_SECONDS)

    def recording(self) -> Iterator[Change]:
        """Yield the changes that record the copies, after `swap`."""
        view, now = self._view, self._tools.clock.now()
        if not self._switches or (record := view.keyed(DataUpgrades, self._app)) is None:
            return
        gone = {(s.node_id, name) for s in self._switches for name in (s.source, s.copy)}
        copies = [c for c in record.copies if (c.switch.node_id, c.switch.copy) not in gone]
        data = self._swap.work.backup
        if self._snapshots:
            yield from keeping_snapshots(view, self._app, data.id, self._snapshots, now)
        for switch in self._switches:
            kept = KeptCopy(switch=switch, at=now, version=data.of, release=data.release)
            copies.append(replace(kept, backup=data.id) if data.snapshots else kept)
            outdated = OutdatedCopy(
                id=OutdatedCopy.id_for(copy_name(switch.node_id, switch.copy)),
                created_at=now,
                volume=switch.copy,
                node_id=switch.node_id,
                hostname=switch.hostname,
                service=switch.service,
                moved_to=switch.moved_to,
            )
            yield put(view, outdated)
        yield from edit(
            view, DataUpgrades, self._app, now, copies=tuple(copies[-_KEPT_COPIES:])
        )

    async def _check_still_wanted(self, switch: DataSwitch) -> None:
        view, tools, volume = self._view, self._tools, switch.volume
        if (rollout := view.keyed(AppRollout, self._app)) is not None:
            with acting_as(rollout.caller):
                await check_caller(view, (switch,), tools.node_volumes, tools.checks)
        for service in services_using(view, volume):
            if app_of(service.spec.labels) != self._app and not is_stopped(view, service):
                raise Conflict(
                    f"service {service.spec.name} of another app mounts volume {volume}: stop"
                    " that app first"
                )
        for user in (
            await tools.node_volumes.use(switch.node_id, switch.hostname, volume)
        ).users:
            if not user.service:
                raise Conflict(f"container {user.name} uses volume {volume}: stop it first")
        claims = (c for c in view.all_keyed(VolumeClaim, switch.service) if c.volume == volume)
        has_moved = switch.node_id not in ({c.node_id for c in claims} or {switch.node_id})
        if has_moved or any(volume in hold.volumes for hold in view.all_keyed(VolumeHold)):
            raise Conflict(f"another command copies or has moved volume {volume}: try again")

    async def _is_unchanged(self) -> bool:
        """Whether a swap has begun, but every node still has the present files in place."""
        try:
            return self._swap.work.has_begun_swapping and all(
                [await self._tools.node_volumes.has_present_files(s) for s in self._switches]
            )
        except ClusterError:
            return False
