"""Keeps the services of a restore stopped, and then moves them to the restored volumes."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.apps.verdict.waits import QUIET, wait_for_stop
from manager.backup.volume_restore.restore_plan import is_recreated
from manager.backup.volumes.job_tools import JobTools
from manager.backup.volumes.volume_users import services_using
from manager.cluster_objects.wait_until import wait_until
from manager.orchestration.tasks.slots import stopping
from manager.state.keyed_changes import insert
from manager.volumes import moves as volume_moves
from shoal.model.api.volume_transfer import HOLD_TIME, HoldRequest, VolumeHold
from shoal.model.backups.unfinished_restores import UnfinishedRestore
from shoal.model.backups.volume_backups import DUMP, AppRestore, RestoredVolume
from shoal.model.changes import Change, Delete, Update
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID

_RENEW_EVERY = HOLD_TIME / 4
_PATIENCE = timedelta(minutes=2)


def holds_of(
    restore: AppRestore, volumes: Sequence[RestoredVolume]
) -> dict[str, tuple[HoldRequest, NodeID | None]]:
    """Return the holds for some volumes of a restore by name, each with its lost node.

    A volume that may have to wait for its service has a hold of its own.
    """
    groups: dict[object, list[RestoredVolume]] = {}
    for volume in restore.volumes:
        is_named_dump = volume.method == DUMP and volume.name == volume.volume
        may_wait = is_named_dump or (is_recreated(volume) and volume.lost_node is None)
        own = volume.name if may_wait else ""
        groups.setdefault((volume.node_id, volume.lost_node, own), []).append(volume)
    return {
        f"{restore.run}-{number}": (
            HoldRequest(volumes=tuple(v.volume for v in group), target=group[0].node_id),
            group[0].lost_node,
        )
        for number, group in enumerate(groups.values())
        if group[0] in volumes
    }


class RestoreHolds:
    """Holds on some volumes of a restore; a new leader finds them by their fixed names."""

    def __init__(
        self, tools: JobTools, restore: AppRestore, volumes: Sequence[RestoredVolume]
    ) -> None:
        self._tools = tools
        self._view = tools.memory
        self._wanted = holds_of(restore, volumes)

    def _stored(self) -> list[VolumeHold]:
        return [hold for name in self._wanted if (hold := self._view.keyed(VolumeHold, name))]

    @property
    def acquired_at(self) -> datetime | None:
        return min((hold.created_at for hold in self._stored()), default=None)

    async def acquire(self) -> None:
        def decide() -> list[Change]:
            now = self._tools.clock.now()
            return [
                insert(volume_moves.new_hold(self._view, request, name, now))
                for name, (request, _) in self._wanted.items()
                if self._view.keyed(VolumeHold, name) is None
            ]

        await self._tools.commit.write_decided("restore", decide)

    async def keep_renewing(self) -> None:
        def decide() -> list[Change]:
            until = self._tools.clock.now() + HOLD_TIME
            return [Update(replace(hold, until=until)) for hold in self._stored()]

        while True:
            await self._tools.commit.write_decided("hold renewed", decide)
            await asyncio.sleep(_RENEW_EVERY.total_seconds())

    async def wait_until_stopped(self, show: Callable[[str], Awaitable[None]]) -> None:
        """Wait for the volumes' tasks, and `show` what keeps them if that takes a while."""

        def have_stopped() -> bool:
            return all(hold.stopped for hold in self._stored())

        times = (volume_moves.status_of(self._view, h).stop_seconds for h in self._stored())
        seconds = max(times, default=0) + _PATIENCE.total_seconds()
        if not await wait_until(self._view, have_stopped, QUIET.total_seconds()):
            volumes = (name for hold, _ in self._wanted.values() for name in hold.volumes)
            users = (user for name in volumes for user in services_using(self._view, name))
            tasks = (task for user in users for task in self._view.tasks_of_service(user.id))
            reason, advice = wait_for_stop(self._view, filter(stopping, tasks))
            for text in filter(None, (reason and f"Still stopping: {reason}", advice)):
                await show(text)
        if not await wait_until(self._view, have_stopped, seconds):
            raise Unavailable(f"the volumes' tasks did not stop within {seconds:.0f} s")
        self.check()

    def check(self) -> None:
        """Raise unless no task can use the volumes."""
        for name in self._wanted:
            volume_moves.stopped_hold(self._view, name)

    def finishing(self) -> Iterator[Change]:
        """Release the holds; move the claims, and mark the lost nodes' copies as outdated."""
        changes: dict[str, Change] = {}
        for name, (_, lost) in self._wanted.items():
            if lost is None and self._view.keyed(VolumeHold, name) is None:
                continue  # it has expired after the swap, and no service has to move
            hold = replace(volume_moves.find_hold(self._view, name), source=lost)
            group = volume_moves.finish(self._view, hold, self._tools.clock.now())
            for change in group.changes:
                changes[change.object.id] = _merged(changes.get(change.object.id), change)
        return iter(changes.values())

    def releasing(self) -> Iterator[Change]:
        return map(Delete, self._stored())


def _merged(earlier: Change | None, later: Change) -> Change:
    """Each hold takes only its own volumes off the app's list of empty ones."""
    first, second = earlier.object if earlier else None, later.object
    if isinstance(first, UnfinishedRestore) and isinstance(second, UnfinishedRestore):
        return Update(replace(second, empty=tuple(e for e in second.empty if e in first.empty)))
    return later
