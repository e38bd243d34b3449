"""Backs up an app's other volumes again, once the app has stopped for a database's upgrade.

The upgrade keeps the database's files as they are at that stop. The backup before the upgrade
is older, so it lacks the files that the last rows name.
"""

from collections.abc import Callable, Collection
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from datetime import datetime

from manager.apps.history.version_backups import kept_backups
from manager.backup.storage_names import storage_name
from manager.backup.volume_restore.rollback_volumes import is_only_read
from manager.backup.volumes.catalog import run_id, snapshot_tags
from manager.backup.volumes.coverage import volumes_of_app
from manager.backup.volumes.job_tools import JobTools
from manager.backup.volumes.rollout_backups import kept_snapshot
from manager.state.keyed_changes import edit
from manager.state.view import View
from shoal.common.aio.copy_watch import unmeasured
from shoal.common.aio.stalls import awake_timeout
from shoal.model.apps.backup_or_restore import DataWork, KeptSnapshot
from shoal.model.apps.data_upgrades import StopSnapshots
from shoal.model.changes import Change
from shoal.model.errors import FailedPrecondition, Unavailable
from shoal.model.volumes.copy_progress import CopyKind
from shoal.model.volumes.snapshot_content import BEFORE_RESTORE

Locked = Callable[[set[str]], AbstractAsyncContextManager[None]]
"""Keeps other jobs out of the named repositories."""
_LOCK_MINUTES = 5
"""How long the stopped app waits for other jobs to leave its repositories."""


async def save_other_volumes(
    tools: JobTools, locked: Locked, work: DataWork, switched: Collection[str]
) -> tuple[KeptSnapshot, ...]:
    """Return the snapshots of the work's backup as of now, without the `switched` volumes."""
    snapshots = {(s.name, s.copy): s for s in work.backup.snapshots if s.name not in switched}
    specs = [service.spec for service in tools.memory.services_of_app(work.app)]
    volumes = [
        volume
        for volume in volumes_of_app(tools.memory, work.app)
        if (volume.name, volume.copy) in snapshots and not is_only_read(volume.name, specs)
    ]
    if not volumes:
        return tuple(snapshots.values())
    place = tools.storages.scheduled()
    if place is None or storage_name(place.destination) != work.backup.storage:
        raise FailedPrecondition("the destination of the backup schedule has changed")
    now = tools.clock.now()
    run = f"{run_id(now, '')}-stopped"
    async with AsyncExitStack() as stack:
        try:
            with unmeasured():
                async with awake_timeout(_LOCK_MINUTES * 60):
                    await stack.enter_async_context(locked({volume.name for volume in volumes}))
        except TimeoutError as error:
            raise Unavailable(
                f"another backup did not end within {_LOCK_MINUTES} minutes"
            ) from error
        async with (
            tools.copies.running(CopyKind.UPGRADE, app=work.app),
            tools.storages.open(None) as repositories,
        ):
            for volume in volumes:
                # With this reason, no version's plain restore mixes it with an older dump.
                tags = snapshot_tags(volume, tools.cluster_id, run, BEFORE_RESTORE)
                tags["trigger"] = "data upgrade"
                repository = await repositories.open(volume.name)
                done = await tools.node_jobs.back_up(
                    volume.node_id, volume.volume, repository, tags
                )
                snapshots[volume.name, volume.copy] = kept_snapshot(volume, done, run, now)
    return tuple(snapshots.values())


def keeping_snapshots(
    view: View, app: str, backup: str, snapshots: tuple[KeptSnapshot, ...], now: datetime
) -> tuple[Change, ...]:
    """Return the change that stores the snapshots, and drops those of expired backups."""
    earlier = record.by_backup if (record := view.keyed(StopSnapshots, app)) else {}
    kept = {b.id: earlier[b.id] for b in kept_backups(view, app, now) if b.id in earlier}
    return edit(view, StopSnapshots, app, now, by_backup=kept | {backup: snapshots})
