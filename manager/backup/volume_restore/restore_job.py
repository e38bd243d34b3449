"""Restores an app's volumes: stage all, stop the services, save the present data, swap.

Until the first swap nothing has changed, so a failed or interrupted job loses nothing. A new
leader runs the job again, with the services still stopped if they had been. Volumes without
data get no task before they are filled, even if the job fails.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, nullcontext
from datetime import timedelta
from functools import partial
from itertools import chain

from msgspec.structs import replace

from manager.apps.rollout.lifecycle.owed_urls import noting_urls
from manager.apps.rollout.working_urls import working_now
from manager.backup.storage.repositories import Repositories
from manager.backup.volume_restore import running_jobs as jobs
from manager.backup.volume_restore.app_swap import AppSwap, await_stops
from manager.backup.volume_restore.cautions import cautions
from manager.backup.volume_restore.data_check import DataCheck, StagedFiles
from manager.backup.volume_restore.failures import awaiting, cancelling, ending
from manager.backup.volume_restore.held_back import holding_back, releasing
from manager.backup.volume_restore.holds import RestoreHolds
from manager.backup.volume_restore.replication import asks_for_copies, is_labelled, replicate
from manager.backup.volume_restore.restore_plan import aftermath, is_recreated, undeployed
from manager.backup.volume_restore.restore_start import RestoreStart
from manager.backup.volume_restore.rights import check_unprivileged
from manager.backup.volume_restore.room_advice import way_for_job
from manager.backup.volume_restore.snapshots import find_backup, save_for_undo, target_of
from manager.backup.volume_restore.switch_job import Switches
from manager.backup.volume_restore.unreadable import note_readable, noting_damage
from manager.backup.volumes.catalog import run_id
from manager.backup.volumes.job_tools import JobTools, failure_text
from manager.backup.volumes.node_jobs import StagedRestore
from manager.backup.volumes.restore_targets import targets_of
from manager.backup.volumes.rollout_backups import kept_snapshot
from manager.backup.volumes.status import knowing_of, record_of
from manager.backup.volumes.volume_users import services_using
from manager.cluster_objects.wait_until import wait_until
from manager.orchestration.scheduler.volume_advice import is_lost
from manager.orchestration.scheduler.volume_claims import report_of
from manager.orchestration.scheduler.volume_holds import users_of
from manager.state.app_policies.restores import check_of
from manager.state.keyed_changes import put
from manager.state.view import is_stopped, primary_of
from shoal.common.aio.copy_watch import begin_counting, replacing_data
from shoal.model.api.volume_backups import BackupSource, RestoreState
from shoal.model.apps.backup_or_restore import ROLLBACK_RUN, KeptSnapshot
from shoal.model.backups.unfinished_restores import UnfinishedRestore
from shoal.model.backups.volume_backups import AppRestore, RestoredVolume, VolumeOrigin
from shoal.model.changes import Change, Update
from shoal.model.errors import ClusterError, Conflict, FailedPrecondition, Unavailable
from shoal.model.formats.wording import first_names
from shoal.model.ids import NodeID, ServiceID
from shoal.model.stack_labels import APP_LABEL
from shoal.model.stored_causes import Why
from shoal.model.volumes.copy_progress import CopyKind
from shoal.model.volumes.snapshot_content import BEFORE_RESTORE, DOUBT, SnapshotContent

DEPLOY_WAIT = timedelta(hours=24)
_REPORT_SECONDS = 60.0
_MAX_STEPS = 200


class RestoreJob:
    """Carries out an `AppRestore`, and keeps its record up to date."""

    def __init__(self, tools: JobTools, restore: AppRestore) -> None:
        self._tools = tools
        self._view = tools.memory
        self._restore = restore
        self._all_holds = RestoreHolds(tools, restore, restore.volumes)
        self._spared_jobs: set[ServiceID] = set()
        self._lost_runs: set[str] = set()
        self._empty: list[RestoredVolume] = []
        self._staged_files: dict[RestoredVolume, StagedFiles] = {}
        self._to_replicate: dict[RestoredVolume, Mapping[str, str]] = {}
        is_of_rollback = restore.run.startswith(ROLLBACK_RUN)
        self._swap = AppSwap(tools, restore.app, restore.run) if is_of_rollback else None
        self._switches = Switches(tools, restore.app, restore.run)
        check = check_of(self._view, restore)
        self._deletes_first = check is not None and check.delete_first

    async def run(self) -> None:
        error = ""
        try:
            async with asyncio.TaskGroup() as group:
                renewing = group.create_task(self._all_holds.keep_renewing(), name="holds")
                await self._reserve_empty_volumes()
                await self._replace_all()
                renewing.cancel()
            for volume, labels in self._to_replicate.items():
                await self._step(f"Replicating volume {volume.name}")
                if warning := await replicate(self._tools, volume, labels):
                    await self._warn((warning,))
            await self._warn(cautions(self._view, self._restore.volumes))
            await self._judge()
        except Exception as failure:  # noqa: BLE001 - stored for the user
            error = failure_text(failure).rstrip(".")
            after = aftermath(self._restore, has_emptied=self._deletes_first)
            error += "" if self._swap else f". {after}"
        now = self._tools.clock.now()
        await self._write(
            lambda: chain(self._all_holds.releasing(), self._ending(error)),
            state=RestoreState.FAILED if error else RestoreState.DONE,
            error=error,
            updated_at=now,
            sealed=b"",
        )

    def _ending(self, error: str) -> Iterator[Change]:
        """A rollback reports its own failure: a plain restore would not be the way to retry."""
        view, now = self._view, self._tools.clock.now()
        yield from releasing(view, check_of(view, self._restore), now)
        if self._swap is not None:
            yield from self._swap.ending(error if self._restore.pending else "")
        if self._swap is not None and self._restore.pending:
            yield from cancelling(self._view, self._restore)
        else:
            yield from ending(view, self._restore, error, now)

    async def _write(
        self, others: Callable[[], Iterator[Change]] = lambda: iter(()), /, **fields: object
    ) -> None:
        """Change the record, together with `others`. Stop the job if it was cancelled."""

        def decide() -> list[Change]:
            stored = self._view.keyed(AppRestore, self._restore.app)
            if stored is None or stored.run != self._restore.run or stored.has_ended:
                raise Conflict(Why.RESTORE_CANCELLED().text)
            return [Update(replace(stored, **fields)), *others()]

        await self._tools.commit.write_decided("restore", decide)
        self._restore = replace(self._restore, **fields)

    async def _step(self, text: str, **fields: object) -> None:
        """Record a step. A long restore leaves out those that only show its progress."""
        if self._swap is not None:
            await self._swap.show(text)
        steps = self._restore.steps
        is_kept = len(steps) < _MAX_STEPS or bool(fields)
        await self._write(steps=(*steps, text) if is_kept else steps, **fields)

    async def _warn(self, warnings: Iterable[str]) -> None:
        """Record warnings, however many steps there are."""
        if texts := list(warnings):
            if self._swap is not None:
                await self._swap.warn(texts)
            new = [Why.WARNING(detail=text).text for text in texts]
            await self._write(steps=(*self._restore.steps, *new))

    def _source(self) -> BackupSource | None:
        if (destination := self._restore.destination) is None:
            return None
        credentials = self._tools.storages.unsealed(self._restore.sealed, self._restore.id)
        return BackupSource(destination=destination, credentials=credentials)

    async def _reserve_empty_volumes(self) -> None:
        """Keep tasks off the volumes without data. Those of a lost node wait for it anyway.

        Their claims keep the services waiting, and the node may return with the data.
        """
        view = self._view
        record = view.keyed(UnfinishedRestore, self._restore.app)
        awaited = {empty.volume for empty in record.empty} if record is not None else set()
        empty = [
            volume
            for volume in self._restore.pending
            if volume.name == volume.volume or is_recreated(volume) or volume.volume in awaited
            if not volume.lost_node and await self._has_no_files(volume)
        ]

        def reserving() -> Iterator[Change]:
            self._empty = [v for v in empty if not users_of(view, (v.volume,), v.node_id)]
            return awaiting(view, self._restore, self._empty)

        await self._write(reserving)

    async def _note_working_urls(self) -> None:
        """Store the URLs that must work again afterwards, or else after a later command."""
        view, restore = self._view, self._restore
        if restore.has_stopped or check_of(view, restore) is None:
            return
        urls = await working_now(self._tools.operations, restore.app)

        def noting() -> Iterator[Change]:
            if (check := check_of(view, restore)) is not None:
                yield Update(replace(check, working_urls=urls.working))
                yield from noting_urls(view, restore.app, urls)

        if urls.working:
            await self._write(noting)

    async def _has_no_files(self, volume: RestoredVolume) -> bool:
        try:
            return not (await self._tools.node_volumes.use(*_place(volume))).has_files
        except ClusterError:  # judge by what is stored; the next request reports the error
            record = self._view.keyed(UnfinishedRestore, self._restore.app)
            known = {(e.volume, e.node_id) for e in record.empty} if record else set()
            is_absent = report_of(self._view, volume.node_id).lacks(volume.volume)
            return is_absent or (volume.volume, volume.node_id) in known

    async def _replace_all(self) -> None:
        """Replace all volumes together; before the first deploy, each dump when it can be."""
        view, restore, cluster = self._view, self._restore, self._view.cluster()
        if cluster is not None and cluster.forced_at and cluster.forced_at > restore.created_at:
            # The record may be from a backup of the store, and the restore long finished.
            raise FailedPrecondition(
                "the restore was not continued after the cluster's recovery"
            )
        if restore.has_stopped or undeployed(view, restore.pending):
            await RestoreHolds(self._tools, restore, restore.pending).acquire()
        while pending := self._restore.pending:
            # A rollback loads dumps with the specs of its rollout.
            waiting = [] if self._swap else undeployed(view, pending)
            if ready := [volume for volume in pending if volume not in waiting]:
                await self._write(state=RestoreState.RUNNING)
                kind = CopyKind.ROLLBACK if self._swap else CopyKind.RESTORE
                async with self._tools.copies.running(kind, app=restore.app):
                    with (
                        replacing_data() if self._restore.has_begun_swapping else nullcontext()
                    ):
                        await self._replace(ready)
            else:
                await self._wait_for_deploy(waiting)

    async def _replace(self, volumes: Sequence[RestoredVolume]) -> None:
        tools, holds = self._tools, RestoreHolds(self._tools, self._restore, volumes)
        await self._check_still_wanted(volumes)
        await self._switches.check()
        async with tools.storages.open(self._source()) as source, AsyncExitStack() as stack:
            is_resumed = self._restore.has_begun_swapping
            replaced: list[KeptSnapshot] = []
            if self._deletes_first:
                if not is_resumed:
                    await self._check_before_deletion(source, volumes)
                await self._stop_and_save(volumes, holds)
                stack.enter_context(replacing_data())
                await self._delete_present_data(volumes, holds)
            staged = []
            for volume in volumes:
                async with noting_damage(tools, self._restore, volume):
                    staged.append(await self._stage(stack, source, volume))
                await note_readable(tools, self._restore, volume)
            if self._swap is None and not (is_resumed or self._deletes_first):
                await self._check_data(volumes)
            await self._check_still_wanted(volumes)
            if not self._deletes_first:
                replaced = await self._stop_and_save(volumes, holds)
            await self._switches.stage(stack)
            await self._check_still_wanted(volumes)
            if self._swap is not None:
                holds.check()
                await tools.commit.write_decided(
                    "restore", partial(self._swap.beginning, replaced)
                )
            stack.enter_context(replacing_data())
            await self._step("Replacing the volumes' data", has_begun_swapping=True)
            origins = {}
            for volume, ready in zip(volumes, staged, strict=True):
                holds.check()
                await ready.swap()
                origins[volume] = await tools.node_volumes.origin(*_place(volume))
            await self._switches.swap()
            new = [v for v in volumes if v in self._empty or is_labelled(self._view, v)]
            await self._wait_for_reports(
                [v for v in new if not primary_of(self._view, v.volume)]
            )
            if self._restore.pending == [*volumes]:
                await self._write(self._holding_back)
            done = (
                replace(v, is_done=True) if v in volumes else v for v in self._restore.volumes
            )
            await self._write(
                lambda: chain(
                    holds.finishing(), self._recording(origins), self._switches.recording()
                ),
                volumes=tuple(done),
                has_begun_swapping=False,
            )

    async def _check_before_deletion(
        self, source: Repositories, volumes: Sequence[RestoredVolume]
    ) -> None:
        """Refuse now whatever can be known without the download."""
        for volume in volumes:
            await self._step(f"Checking the backup of {volume.repository}")
            async with noting_damage(self._tools, self._restore, volume):
                repository, snapshot = await find_backup(source, volume)
                versions = await self._tools.node_jobs.check_restore(
                    volume.node_id, volume.volume, repository, snapshot
                )
            self._staged_files[volume] = StagedFiles.of(snapshot, versions)
        await self._check_data(volumes)

    async def _stop_and_save(
        self, volumes: Sequence[RestoredVolume], holds: RestoreHolds
    ) -> list[KeptSnapshot]:
        if self._swap is not None:
            await self._swap.stop_services()
        await self._note_working_urls()
        await self._stop_jobs(volumes, holds)
        if names := self._services(volumes):
            await self._step(f"Stopping {first_names(names, 10)}", has_stopped=True)
        await holds.acquire()
        await holds.wait_until_stopped(self._step)
        await self._stop_jobs(volumes, holds)  # one may have started meanwhile
        return await self._save_present_data(volumes)

    async def _delete_present_data(
        self, volumes: Sequence[RestoredVolume], holds: RestoreHolds
    ) -> None:
        """Empty the plain volumes. Before that, record that no task may start on them."""
        uses = {v: await self._tools.node_volumes.use(*_place(v)) for v in volumes}
        filled = [v for v, use in uses.items() if use.has_files and not use.is_replicated]
        if not filled:
            return
        await self._check_still_wanted(volumes)
        unfilled = [volume for volume in self._empty if volume in self._restore.pending]
        waiting = partial(awaiting, self._view, self._restore, [*unfilled, *filled])
        await self._write(waiting, has_begun_swapping=True)
        for volume in filled:
            await self._step(f"Deleting the present data of {volume.name}")
            holds.check()
            await self._tools.node_jobs.empty(volume.node_id, volume.volume)

    async def _stop_jobs(self, volumes: Sequence[RestoredVolume], holds: RestoreHolds) -> None:
        """End the runs that may have seen the present data; a first deploy's have not."""
        tools, app, by_deployer = self._tools, self._restore.app, self._restore.by_deployer
        if all(volume in self._empty for volume in volumes):
            return
        for job in jobs.running_jobs(self._view, app, holds.acquired_at):
            if job.id in self._spared_jobs:
                continue
            if not await jobs.may_stop(job, tools.checks, by_deployer=by_deployer):
                self._spared_jobs.add(job.id)
                await self._warn([jobs.about_spared(job)])
                continue
            await self._warn([jobs.about_stop(job)])
            await self._step(f"Stopping {job.spec.name}", has_stopped=True)
            await self._write(partial(self._stopping_run, job.id))
        lost = set(jobs.about_lost_runs(self._view, app))
        await self._warn(sorted(lost - self._lost_runs))
        self._lost_runs |= lost
        left = partial(jobs.stopping_runs, self._view, app)
        await await_stops(self._view, left, "Still stopping", self._step)

    def _stopping_run(self, identity: ServiceID) -> Iterator[Change]:
        now, ids = self._tools.clock.now(), self._tools.operations.ids
        if (job := self._view.service(identity)) is not None:
            yield from jobs.stopping_run(self._view, job, now, ids)

    def _holding_back(self) -> Iterator[Change]:
        view, restore, now = self._view, self._restore, self._tools.clock.now()
        return iter(holding_back(view, restore, check_of(view, restore), now))

    def _services(self, volumes: Sequence[RestoredVolume]) -> list[str]:
        users = (services_using(self._view, volume.volume) for volume in volumes)
        services = chain.from_iterable(users)
        return sorted({s.spec.name for s in services if not is_stopped(self._view, s)})

    async def _wait_for_deploy(self, volumes: Sequence[RestoredVolume]) -> None:
        """Create the held volumes, so that their first tasks wait on the right nodes."""
        restore, view = self._restore, self._view
        named = [volume for volume in restore.volumes if not is_recreated(volume)]
        for volume in (volume for volume in volumes if volume in named):
            await self._tools.node_volumes.create(*_place(volume), {APP_LABEL: restore.app})
        await self._wait_for_reports(named)
        await self._step(
            Why.WAITS_FOR_DEPLOY(
                restore.app,
                "because only its database can load a dump. Its services will start with the"
                " restored data",
            ).text,
            state=RestoreState.WAITING,
        )
        left = (restore.created_at + DEPLOY_WAIT - self._tools.clock.now()).total_seconds()
        if not await wait_until(
            view, lambda: undeployed(view, volumes) != volumes, max(left, 0)
        ):
            raise FailedPrecondition(
                f"no service mounted volume {volumes[0].name} within a day"
            )

    async def _wait_for_reports(self, volumes: Sequence[RestoredVolume]) -> None:
        """Wait until the scheduler knows the volumes; else it may start with empty ones."""
        view = self._view

        def are_reported() -> bool:
            return not any(report_of(view, v.node_id).lacks(v.volume) for v in volumes)

        if not await wait_until(view, are_reported, _REPORT_SECONDS):
            raise Unavailable(f"node {volumes[0].hostname} does not report its volumes")

    async def _stage(
        self, stack: AsyncExitStack, source: Repositories, volume: RestoredVolume
    ) -> StagedRestore:
        await self._step(f"Reading the backup of {volume.repository} on {volume.hostname}")
        repository, snapshot = await find_backup(source, volume)
        if self._swap and (doubt := snapshot.tags.get(DOUBT)):  # its plan reads no snapshots
            await self._warn((f"the backup of volume {volume.name} may be damaged: {doubt}",))
        labels = dict(SnapshotContent.of(snapshot.tags).labels)
        if APP_LABEL in labels or self._restore.app != self._restore.from_app:
            labels[APP_LABEL] = self._restore.app
        if asks_for_copies(self._view, volume, labels):
            use = await self._tools.node_volumes.use(*_place(volume))
            self._to_replicate |= {} if use.has_files else {volume: labels}
        nodes = self._tools.node_jobs
        nodes = nodes.after_rollout(self._restore.app) if self._swap else nodes
        begin_counting(snapshot.size)
        staged = await stack.enter_async_context(
            nodes.stage_restore(
                volume.node_id,
                volume.volume,
                repository,
                snapshot,
                labels=labels,
                way=way_for_job(self._view, self._restore, volume),
                show=self._step,
            )
        )
        self._staged_files[volume] = StagedFiles.of(snapshot, staged.postgres_versions)
        await self._warn(staged.warnings)
        return staged

    async def _check_data(self, volumes: Sequence[RestoredVolume]) -> None:
        """Not for a rollback, which brings its images, nor for a swap that has to end."""
        stored = check_of(self._view, self._restore)
        check = DataCheck(self._tools, {v: self._staged_files[v] for v in volumes})
        await self._warn(await check.run(is_skipped=bool(stored and stored.skip_data_check)))

    async def _check_still_wanted(self, volumes: Sequence[RestoredVolume]) -> None:
        """Refuse if a lost node is back with newer data, or a volume's use has changed."""
        if self._restore.by_deployer:
            await check_unprivileged(self._view, volumes, self._tools.checks)
        present = {t.key: t for t in targets_of(self._view, self._restore.app)}
        for volume in volumes:
            if volume.lost_node is not None and not is_lost(self._view.node(volume.lost_node)):
                raise FailedPrecondition(
                    f"node {volume.lost_hostname} is back with its own volume {volume.name}"
                )
            target = present.get(target_of(self._restore.app, volume).key)
            nodes = ("", volume.node_id, volume.lost_node)
            if target and (target.volume != volume.volume or target.node_id not in nodes):
                raise Conflict(f"volume {volume.name} has moved to {target.hostname} meanwhile")
            for user in (await self._tools.node_volumes.use(*_place(volume))).users:
                if not user.service:  # a hold stops only tasks
                    raise Conflict(
                        f"container {user.name} on {volume.hostname} uses volume {volume.name}:"
                        " stop it first"
                    )

    async def _save_present_data(self, volumes: Sequence[RestoredVolume]) -> list[KeptSnapshot]:
        tools, run = self._tools, run_id(self._tools.clock.now(), BEFORE_RESTORE)
        restore = self._restore
        if (
            restore.undo
            and not restore.has_begun_swapping
            and restore.pending != [*restore.volumes]
        ):
            run = restore.undo  # that of the volumes which did not have to wait for a deploy
        volumes = () if restore.skip_backup else volumes
        present = [volume for volume in volumes if await self._needs_saving(volume)]
        if not present:
            return []
        saved, began_at = [], tools.clock.now()
        own = None if tools.storages.scheduled() is not None else self._source()
        try:
            async with tools.storages.open(own) as repositories:
                for volume in present:
                    await self._step(f"Backing up the present data of {volume.name}")
                    target = target_of(restore.app, volume)
                    done = await save_for_undo(tools, repositories, target, run)
                    saved.append(kept_snapshot(target, done, run, began_at))
        except ClusterError as error:
            skip = "" if self._swap else " (skipping that with `--no-backup` loses it)"
            raise FailedPrecondition(
                f"the present data could not be backed up{skip}: {error}"
            ) from error
        if not (self._restore.undo and self._restore.has_begun_swapping):  # else it is older
            await self._write(undo=run)
        return [] if any(v.lost_node for v in volumes) else saved  # no release fits a part

    async def _needs_saving(self, volume: RestoredVolume) -> bool:
        """A rollback's undo must empty a volume again, or the other release's data stays."""
        use = await self._tools.node_volumes.use(*_place(volume))
        return use.has_files or (use.exists and self._swap is not None)

    def _recording(self, origins: Mapping[RestoredVolume, VolumeOrigin]) -> Iterator[Change]:
        now = self._tools.clock.now()
        for volume, origin in origins.items():
            record = record_of(self._view, target_of(self._restore.app, volume).key, now)
            is_later = record.last is None or volume.taken_at > record.last.at
            if record.is_paused and self._swap is not None and is_later:
                continue  # the rollback has brought back the new volume's own data
            record = knowing_of(self._view, record, self._restore, volume)
            record = replace(record, origin=origin, is_restored=True, ended_at=now)
            yield put(self._view, replace(record, error="", failures=0, is_paused=False))

    async def _judge(self) -> None:
        if names := self._services(self._restore.volumes):
            await self._step(f"Starting {first_names(names, 10)}")
        elif not self._view.services_of_app(self._restore.app):
            await self._wait_for_reports(self._restore.volumes)
        try:
            await RestoreStart(self._tools, self._restore, self._step, self._warn).run()
        except FailedPrecondition as error:
            if self._swap is not None:  # another app's service must not keep this one stopped
                await self._swap.warn((str(error),))
            raise


def _place(volume: RestoredVolume) -> tuple[NodeID, str, str]:
    return volume.node_id, volume.hostname, volume.volume
