"""Stores a backup schedule, and keeps the repositories' keys in step with its passphrase."""

from collections.abc import Awaitable, Callable, Sequence

from msgspec.structs import replace

from manager.backup import take_over
from manager.backup.settings import schedule
from manager.backup.settings.pruning import Losses, Pruning, TimesAt, pruning_of
from manager.backup.storage import passphrases
from manager.backup.storage.passphrase_notes import old_passphrases, revocation_notes
from manager.backup.storage_names import storage_name
from manager.backup.volumes.selection import protection_changed
from manager.backup.volumes.storages import OpenVolumes, Storages
from manager.cluster_objects.operations import ClusterOperations
from shoal.common.clock import Clock
from shoal.model.api.schedule_changes import ScheduleChange
from shoal.model.api.volume_backups import BackupSource
from shoal.model.backups.image_backups import ImageBackup
from shoal.model.backups.passphrases import REVOKE_COMMAND, FormerSchedule, OldPassphrase
from shoal.model.backups.take_over import PendingTakeOver
from shoal.model.backups.volume_backups import VolumeSchedule
from shoal.model.changes import Delete, Group
from shoal.model.cluster_backups import ScheduleRequest
from shoal.model.errors import ClusterError, FailedPrecondition, NotFound
from shoal.model.volumes.retention import Retention


class ScheduleChanges:
    """Changes that can be interrupted at any point.

    A new key is added before the schedule is stored, and an old one is noted until it is
    deleted. So the schedule's passphrase always works, and no key is forgotten.

    Only a confirmation deletes old keys; the route that sets a whole schedule never confirms.
    """

    def __init__(
        self,
        operations: ClusterOperations,
        clock: Clock,
        open_storage: OpenVolumes,
        times_at: TimesAt,
        probe: Callable[[BackupSource], Awaitable[None]],
    ) -> None:
        self._probe = probe
        self._times_at = times_at
        self._view = operations.memory
        self._sealer = operations.sealer
        self._writer = operations.writer
        self._now = clock.now
        self._storages = Storages(self._view, self._sealer, open_storage)

    def request_for(self, change: ScheduleChange) -> ScheduleRequest:
        """Return the whole schedule after a change; raise if it is not valid."""
        request = schedule.merged(self._view, self._storages.scheduled(), change)
        schedule.check_request(self._view, request, self._now())
        return request

    def risk_of(self, request: ScheduleRequest) -> str:
        return passphrases.risk_of(self._replaced_by(_source(request)), _source(request))

    def pruning_of(self, request: ScheduleRequest, change: ScheduleChange) -> Pruning:
        """Return how the `request` that results from a change may delete more backups."""
        destination = request.spec.destination
        retention = schedule.retention_after(self._view, destination, change)
        return pruning_of(self._view, destination, request.spec.keep, retention)

    async def losses_of(self, request: ScheduleRequest, change: ScheduleChange) -> list[str]:
        """Describe the backups that a change would delete, unless it may delete any."""
        if change.delete_backups and not change.confirmations:
            return []
        source = _source(request)
        old = self._replaced_by(source)
        if old and storage_name(old.destination) == storage_name(source.destination):
            # Another passphrase opens the repositories only after the change.
            credentials = replace(source.credentials, passphrase=old.credentials.passphrase)
            source = replace(source, credentials=credentials)
        losses = Losses(self._view, self._storages, self._times_at)
        return await losses.of(self.pruning_of(request, change), source, self._now())

    def has_new_access(self, request: ScheduleRequest) -> bool:
        """Whether a request has another place or other S3 keys than the schedule."""
        present = self._storages.scheduled()
        if present is None:
            return True
        same = replace(request.credentials, passphrase=present.credentials.passphrase)
        return replace(_source(request), credentials=same) != present

    async def check_access(self, request: ScheduleRequest, change: ScheduleChange) -> None:
        """Raise if backups would fail with a new place or new keys."""
        if not self.has_new_access(request):
            return
        view, new = self._view, _source(request)
        has_volumes = schedule.retention_after(view, new.destination, change) is not None
        try:
            if take_over.is_read_only(view, new.destination) and not await self._is_unused(new):
                await self._times_at(new)
            else:
                await self._probe(new)
            if has_volumes and self._moves_to(new):
                async with self._storages.open(new) as repositories:
                    await repositories.check_passphrase()
        except ClusterError as error:
            raise FailedPrecondition(
                f"nothing was changed, because backups to {new.destination.location} would"
                f" fail: {error}"
            ) from error

    def _replaced_by(self, new: BackupSource) -> BackupSource | None:
        """Return the schedule; without one, that which was turned off at the same place."""
        present = self._storages.scheduled()
        return present or passphrases.former_at(self._view, self._sealer, new.destination)

    async def remove(self) -> None:
        """Remove the schedule. Its passphrases are kept for the next one."""

        def decide() -> Group:
            group, present = schedule.remove_schedule(self._view), self._storages.scheduled()
            kept = passphrases.turning_off(self._view, self._sealer, present)
            return Group((*group.changes, *kept), group.reason)

        await self._write(decide)

    async def signs_of_old_cluster(self, pending: PendingTakeOver) -> list[str]:
        """Return warnings if the schedule's place has later backups than the restored one."""
        if (source := self._storages.scheduled()) is None:
            return []
        place = source.destination.location
        try:
            return take_over.newer_backups(pending, place, await self._times_at(source))
        except ClusterError as error:
            return [f"it is not known whether the old cluster still writes to {place}: {error}"]

    async def set(
        self,
        request: ScheduleRequest,
        *,
        retention: Retention | None = None,
        accepts_place: bool = True,
    ) -> None:
        """Store a schedule. The passphrase that it replaces still opens what it did."""
        view, new = self._view, _source(request)
        if self._storages.scheduled() is None:
            await self._add_to_former_repositories(new)
        elif any((view.all_keyed(VolumeSchedule), view.all_keyed(ImageBackup))):
            await self._storages.add_passphrase(new)

        unused = new.destination if await self._is_unused(new) else None

        def decide() -> Group:
            old, now = self._replaced_by(new), self._now()
            group = schedule.set_schedule(
                view,
                request,
                self._sealer,
                now,
                retention=retention,
                accepts_place=accepts_place,
            )
            noted = passphrases.remembering(view, self._sealer, old, new, now)
            places = take_over.noting_places(view, unused)
            former = map(Delete, view.all_keyed(FormerSchedule))
            # Until a take-over, a place with backups may be the old one under another name.
            is_other = self._moves_to(new) and (
                unused or not take_over.is_read_only(view, new.destination)
            )
            results = schedule.forgetting_results(view) if is_other else ()
            return Group((*group.changes, *noted, *places, *former, *results), group.reason)

        await self._write(decide)
        await self._revoke(passphrases.surplus(view))

    def _moves_to(self, new: BackupSource) -> bool:
        old = self._replaced_by(new)
        return old is None or storage_name(old.destination) != storage_name(new.destination)

    async def _add_to_former_repositories(self, new: BackupSource) -> None:
        if (old := self._replaced_by(new)) is not None and passphrases.risk_of(old, new):
            async with self._storages.open(new) as repositories:
                await repositories.add_passphrase(old.credentials.passphrase)

    async def _is_unused(self, new: BackupSource) -> bool:
        """Whether a cluster that awaits the take-over may have this place for itself.

        The files decide, because the old cluster's place may have several names.
        """
        present = take_over.paused_place(self._view)
        if present is not None and storage_name(present) == storage_name(new.destination):
            return False
        is_open = take_over.is_read_only(self._view, new.destination)
        return is_open and not await self._times_at(new)

    async def confirm(self, passphrase: str) -> list[str]:
        """Revoke the old passphrases after a confirmed change; return notes."""
        try:
            return await self.revoke_all(passphrase)
        except ClusterError as error:
            raise FailedPrecondition(
                f"the new passphrase is set, but the old one is not revoked: {error}. Try again"
                f" with `{REVOKE_COMMAND}`"
            ) from error

    async def revoke_all(self, passphrase: str) -> list[str]:
        """Revoke the old passphrases for somebody who knows the present one; return notes."""
        if (present := self._storages.scheduled()) is None:
            raise NotFound(schedule.NO_SCHEDULE)
        if not passphrases.is_same(passphrase, present.credentials.passphrase):
            raise FailedPrecondition(
                "this is not the schedule's present passphrase, so nothing was revoked. To make"
                " it that, run `shoal backup schedule --update-passphrase`"
            )
        await self._revoke(olds := old_passphrases(self._view))
        return revocation_notes(olds, storage_name(present.destination))

    async def _revoke(self, olds: Sequence[OldPassphrase]) -> None:
        if not olds or (present := self._storages.scheduled()) is None:
            return
        storage = storage_name(present.destination)
        if here := [old for old in olds if old.storage == storage]:
            await self._storages.revoke(
                [passphrases.unsealed(self._sealer, old) for old in here]
            )

        def decide() -> Group:
            view, now = self._view, self._now()
            forgotten = passphrases.forgetting(view, olds, now)
            return Group((*forgotten, *protection_changed(view, now)), "revoked")

        await self._write(decide)

    async def _write(self, decide: Callable[[], Group]) -> None:
        await self._writer.write(lambda: (decide(), None))


def _source(request: ScheduleRequest) -> BackupSource:
    return BackupSource(destination=request.spec.destination, credentials=request.credentials)
