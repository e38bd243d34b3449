"""Backs up one volume of this node: as a database's dump, or its files or their snapshot."""

import asyncio
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from agent.backups import dump_choice
from agent.backups.consistency.changes import Skip
from agent.backups.consistency.consistent_read import ConsistentRead
from agent.backups.consistency.moved_files import SavedFiles
from agent.backups.consistency.torn_reads import TornReads
from agent.backups.consistency.whole_copy import WholeCopy
from agent.backups.consistency.writers import NO_PAUSE_OF_MEMBERS, writers_of
from agent.backups.databases.detection import (
    DATABASES,
    DataDirectory,
    data_directories,
    own_entries,
    was_written,
)
from agent.backups.databases.own_files import OWN_FILES
from agent.backups.databases.postgres import STANDBY_FILES
from agent.backups.dump_choice import Dump, VolumeUser
from agent.backups.files import other_files, snapshots
from agent.backups.files.inner_mounts import LeftOutMounts, left_out_mounts
from agent.backups.files.listing import list_saved
from agent.backups.files.snapshots import Summary
from agent.backups.files.sqlite_copies import SqliteCopies, Walk, copy_databases
from agent.backups.guards import guarded
from agent.backups.pauses import paused
from agent.backups.scripts import USERS_COMMAND, Script, ScriptFailed, launch_of
from agent.backups.sqlite_mounts import file_mounts
from agent.backups.user_survey import UserSurvey
from agent.disk.room_guard import room_guard
from agent.engine.container import Container
from agent.engine.engine import Engine
from agent.engine.volume_replacement import (
    files_to_read,
    plain_volume,
    staging_directory,
    travelling_labels,
)
from shoal.common.aio.copy_watch import in_watched_thread
from shoal.common.backup.restic import Restic, ResticError
from shoal.common.error_text import printable
from shoal.common.linux.background_work import DIE_FIRST
from shoal.common.random_values import new_hex_id
from shoal.model.backups.volume_jobs import BackedUp, BackupJob
from shoal.model.errors import ClusterError, Conflict, FailedPrecondition, NotFound
from shoal.model.shoal_labels import BACKUP_EXCLUDE, DUMP_COMMAND
from shoal.model.volumes.snapshot_content import (
    AFTER_DUMP,
    DOUBT,
    FILES_DIRECTORY,
    MEMBER_OF,
    OTHER_FILES,
    PART,
    DumpFormat,
    SnapshotContent,
)

_SERVER_WAIT_SECONDS = 120
_LONGEST_PAUSE_SECONDS = 900
_STREAMED = (DumpFormat.POSTGRES, DumpFormat.MYSQL, DumpFormat.MONGODB)
"""These dumps write each row as they read it. A silent one waits for a lock, however busy the
server is with its other clients."""
_FILE_CLOCK_LAG_NS = 50_000_000
"""The kernel stamps files with a coarse clock."""
_DOUBT_LENGTH = 1000
_FILES_FOR_DUMP = (
    "files that were in use took the place of a dump, so the database may be corrupt or not"
    " start (no copy of one instant was possible: {})"
)
_INSTANT_FOR_DUMP = (
    "the files of one instant took the place of a dump: the database starts as after a power"
    " cut, and lacks the data that was only in memory or in another volume"
)
_AGAINST_TORN_FILES = (
    f"give the service a dump command with the label {DUMP_COMMAND}, or back up the app while"
    " it is stopped"
)
_AGAINST_TORN_MEMBERS = (
    "have a cron job write the program's own export to another volume, and give the members the"
    f" label {BACKUP_EXCLUDE}=true"
)
"""No dump command: its restore would need a quorum, which a temporary server never has."""


class _DumpFailed(FailedPrecondition):
    """The container gave no dump. An error of restic or the storage is never one of these."""


class VolumeBackup:
    """One backup. `report` is called with each step."""

    def __init__(
        self,
        engine: Engine,
        restic: Restic,
        job: BackupJob,
        report: Callable[[str], None],
        torn_reads: TornReads,
    ) -> None:
        self._engine = engine
        self._restic = restic
        self._job = job
        self._report = report
        self._survey = UserSurvey(engine, job)
        self._volume = plain_volume(engine, job.volume)
        self._files = Path(self._volume.mountpoint)
        self._warnings: list[str] = []
        self._doubts: list[str] = []
        self._dump_error = ""
        self._torn_reads = torn_reads
        self._may_repeat = False
        self._is_torn = False
        self._has_fallen_back = False

    async def run(self) -> BackedUp:
        reader = f"a backup ({new_hex_id()[:12]})"
        self._engine.volumes.claim(self._volume.name, reader)
        try:
            async with self._engine.replicated.using(self._volume.name):
                content, saved = await self._save()
        finally:
            self._engine.volumes.release(reader)
        return BackedUp(
            snapshot=saved.snapshot_id,
            content=content,
            size=saved.total_bytes_processed,
            added=saved.data_added,
            warnings=(*dict.fromkeys(self._doubts), *dict.fromkeys(self._warnings)),
            doubts=tuple(dict.fromkeys(self._doubts)),
            dump_error=self._dump_error,
            may_repeat=self._may_repeat,
            is_torn=self._is_torn,
        )

    async def _save(self) -> tuple[SnapshotContent, Summary]:
        labels = await travelling_labels(self._engine, self._volume)
        users = await self._survey.users()
        content, dump = SnapshotContent(labels=labels), None
        was_changing = False
        try:
            if dump := self._choose_dump(users):
                was_changing = self._starts_or_stops(dump)
                return await self._save_with_dump(dump, users, labels)
        except _DumpFailed as error:
            is_optional = dump is not None and dump.is_optional
            if not (is_optional or self._job.falls_back):
                raise
            is_changing = was_changing or (dump is not None and self._starts_or_stops(dump))
            if is_changing and not (is_optional or self._job.is_retry):
                raise FailedPrecondition(
                    f"{error} (its task was starting or stopping; Shoal tries again)"
                ) from error
            return content, await self._fall_back(content, str(error), is_optional=is_optional)
        self._doubts += dump_choice.unmet_labels(users)
        if not self._has_snapshots:
            self._doubts += dump_choice.file_copy_warnings(self._in_use(users), users)
        return content, await self._save_files(users, content)

    def _starts_or_stops(self, dump: Dump) -> bool:
        try:
            container = self._engine.find(dump.container)
        except NotFound:
            return True
        is_starting = container.health is not None and container.health.status == "starting"
        return is_starting or container.record.stopped_by_hand

    @property
    def _has_snapshots(self) -> bool:
        return self._engine.volumes.is_replicated(self._volume.name)

    def _choose_dump(self, users: Sequence[VolumeUser]) -> Dump | None:
        try:
            return dump_choice.choose_dump(
                self._volume.name, users, has_snapshots=self._has_snapshots
            )
        except FailedPrecondition as error:
            raise _DumpFailed(str(error)) from error

    async def _fall_back(
        self, content: SnapshotContent, dump_error: str, *, is_optional: bool
    ) -> Summary:
        """Save the files in place of a dump that has failed."""
        self._doubts = [_INSTANT_FOR_DUMP]
        self._has_fallen_back = True
        self._may_repeat = self._is_torn = False
        if is_optional:
            self._doubts.append(dump_error)
        else:
            self._dump_error = dump_error
        try:
            if not self._has_snapshots and (saved := await self._save_instant_copy(content)):
                return saved
            return await self._save_files(await self._survey.users(), content)
        except ClusterError as error:
            raise FailedPrecondition(
                f"{dump_error}; the files were not saved either: {error}"
            ) from error

    async def _save_instant_copy(self, content: SnapshotContent) -> Summary | None:
        """Return None if no such copy can be made, and give the reason in the first doubt."""
        if MEMBER_OF in self._job.tags:
            self._doubts[0] = _FILES_FOR_DUMP.format(NO_PAUSE_OF_MEMBERS)
            return None
        self._report("copying the files")
        try:
            async with staging_directory(self._engine) as directory:
                await asyncio.to_thread((copy := directory / FILES_DIRECTORY).mkdir)
                pause = partial(paused, self._engine, self._survey.writers)
                left_out = await self._left_out_mounts()
                await WholeCopy(self._files, copy, left_out.paths).make(pause)
                self._report("saving files")
                return await snapshots.save_files(self._restic, copy, self._tags(content))
        except ResticError:
            raise
        except (ClusterError, OSError) as error:
            self._doubts[0] = _FILES_FOR_DUMP.format(printable(str(error)))
            return None

    async def _left_out_mounts(self) -> LeftOutMounts:
        left_out = await asyncio.to_thread(left_out_mounts, self._files)
        self._warnings += left_out.warnings()
        return left_out

    def _tags(self, content: SnapshotContent) -> dict[str, str]:
        """Return all tags. `instance` gives a new volume of the same name its own history."""
        records = self._engine.volumes.assigned.replication.records
        uids = (record.uid for record in records if record.name == self._volume.name)
        instance = next(uids, self._volume.created_at.isoformat())  # the same on both nodes
        tags = {**self._job.tags, **content.tags(), "instance": instance}
        if doubt := "; ".join(filter(None, dict.fromkeys((*self._doubts, self._dump_error)))):
            tags[DOUBT] = doubt[:_DOUBT_LENGTH]
        return tags

    async def _save_with_dump(
        self, dump: Dump, users: Sequence[VolumeUser], labels: Mapping[str, str]
    ) -> tuple[SnapshotContent, Summary]:
        """Save the other files first: a dump's snapshot then means that all is there.

        If they change meanwhile they are saved again, because the dump may name new ones.
        That snapshot has the time of the first, so that restic's `latest` is still the dump.
        """
        user = next(user for user in users if user.id == dump.container)
        content = SnapshotContent(
            format=dump.format, dumped_by=dump.source.service, labels=labels, image=user.image
        )
        if (own := OWN_FILES.get(dump.format)) is None:  # a user's command stands for all files
            return content, await self._save_dump(dump, content)
        owned, _ = await in_watched_thread(own_entries, self._files, dump.path, own)
        content = replace(content, is_standby=not STANDBY_FILES.isdisjoint(owned))
        began = time.time_ns() - _FILE_CLOCK_LAG_NS
        parts = [await self._save_other_files(dump, users, {})]
        if parts[0] is not None:
            names = own.written_from.values()
            content = replace(
                content,
                other_files=parts[0].snapshot_id,
                directory=dump.path,
                variables={name: user.env.get(name, "") for name in names},
            )
        saved = await self._save_dump(dump, content)
        have_changed = partial(other_files.have_changed, self._files, dump.path, own, began)
        if parts[0] is not None and await in_watched_thread(have_changed):
            tags, at = {AFTER_DUMP: saved.snapshot_id}, datetime.fromtimestamp(began / 1e9, UTC)
            parts.append(await self._save_other_files(dump, users, tags, at))
        others = [part for part in parts if part is not None]
        size = others[-1].total_bytes_processed if others else 0
        return content, replace(
            saved,
            total_bytes_processed=saved.total_bytes_processed + size,
            data_added=saved.data_added + sum(part.data_added for part in others),
        )

    async def _save_other_files(
        self,
        dump: Dump,
        users: Sequence[VolumeUser],
        tags: Mapping[str, str],
        at: datetime | None = None,
    ) -> Summary | None:
        find = partial(other_files.excluded, directory=dump.path, own=OWN_FILES[dump.format])
        if (excluded := await in_watched_thread(find, self._files)) is None:
            return None
        tags = {PART: OTHER_FILES, **tags}
        if not self._has_snapshots:
            own = OWN_FILES[dump.format]
            is_own = await in_watched_thread(other_files.own_paths, self._files, dump.path, own)
            return await self._save_live_files(users, lambda: tags, excluded, at, is_own)
        async with files_to_read(self._engine, self._volume.name) as files:
            excluded = await in_watched_thread(find, files) or []
            return await snapshots.save_files(
                self._restic, files, tags, excluded=excluded, at=at
            )

    async def _save_dump(self, dump: Dump, content: SnapshotContent) -> Summary:
        self._report(f"dumping {dump.source.service}")
        container, settings = self._engine.find(dump.container), dump.source.settings
        text, env = USERS_COMMAND, {"SHOAL_COMMAND": settings.dump}
        if (database := DATABASES.get(dump.format)) is not None:
            text = database.script(database.dump)
            env = {"SHOAL_DATA": dump.directory, "SHOAL_WAIT": str(_SERVER_WAIT_SECONDS)}
            env |= database.script_env(launch_of(container))
        title = f"the dump of service {dump.source.service}"
        script = Script(self._engine.execs, container, title, DIE_FIRST + text, env)
        if dump.format in _STREAMED and settings.timeout is None:
            script.trusts_server_for = _LONGEST_PAUSE_SECONDS
        async with aclosing(self._output(script, container, settings.timeout)) as output:
            name, tags = dump.format.file_name, self._tags(content)
            # The dump holds locks in the database until restic has read it.
            saved = await snapshots.save_dump(self._restic.urgent(), name, output, tags)
        self._warnings += script.warnings
        self._doubts += script.doubts
        return saved

    async def _output(
        self, script: Script, container: Container, silent_seconds: float | None
    ) -> AsyncGenerator[bytes]:
        try:
            async with (
                self._naming_oom_kills(container),
                aclosing(script.read(silent_seconds)) as output,
            ):
                async for chunk in output:
                    yield chunk
        except ClusterError as error:
            raise _DumpFailed(str(error)) from error

    @asynccontextmanager
    async def _naming_oom_kills(self, container: Container) -> AsyncIterator[None]:
        """Add the cause to a script's error, if the kernel has killed in its container."""
        before = await self._oom_kills(container)
        try:
            yield
        except ScriptFailed as error:
            if await self._oom_kills(container) <= before:
                raise
            raise FailedPrecondition(
                f"{error} (the container or its node ran out of memory, and the kernel kills a"
                " dump first: raise the service's memory limit, or free memory on the node)"
            ) from error

    async def _oom_kills(self, container: Container) -> int:
        try:
            return (await self._engine.runtime.stats(container.id)).oom_kills
        except Conflict, NotFound:  # it has exited, which has its own problem
            return 0

    def _in_use(self, users: Sequence[VolumeUser]) -> list[DataDirectory]:
        return [
            found
            for user in users
            for mount, databases in user.volumes
            for found in databases
            if mount.name == self._volume.name and user.serves(found.format)
        ]

    async def _save_files(
        self, users: Sequence[VolumeUser], content: SnapshotContent
    ) -> Summary:
        if self._has_snapshots:
            self._report("saving the files of a snapshot")
            async with files_to_read(self._engine, self._volume.name) as files:
                return await snapshots.save_files(self._restic, files, self._tags(content))
        directories = await in_watched_thread(data_directories, self._files)
        began = time.time_ns()
        async with AsyncExitStack() as stack:
            if stopped := dump_choice.stopped_databases(directories, users):
                await stack.enter_async_context(
                    guarded(partial(self._survey.check_stopped, stopped))
                )
            saved = await self._save_live_files(users, partial(self._tags, content))
        if not any(user.source and user.source.settings.is_off for user in users):
            await self._doubt_written((d for d in directories if d.format in stopped), began)
        return saved

    async def _doubt_written(self, stopped: Iterable[DataDirectory], since_ns: int) -> None:
        """Notice a server that no process shows, as in a sandboxed runtime or on the host."""
        for found in stopped:
            if await in_watched_thread(was_written, self._files, found, since_ns):
                warning = dump_choice.live_copy_warning(found.format)
                self._doubts.append(f"{warning}: they changed during the backup")

    async def _save_live_files(
        self,
        users: Sequence[VolumeUser],
        tags: Callable[[], Mapping[str, str]],
        excluded: Sequence[str] = (),
        at: datetime | None = None,
        is_excluded: Skip = lambda _: False,
    ) -> Summary:
        copies: SqliteCopies | None = None

        def is_saved_otherwise(path: str) -> bool:
            return is_excluded(path) or (copies is not None and path in copies.paths)

        async def list_snapshot() -> SavedFiles:
            files = SavedFiles()
            await list_saved(self._restic, saved.snapshot_id, files.add)
            return files

        staging = partial(staging_directory, self._engine)
        left_out = await self._left_out_mounts()
        read = ConsistentRead(
            self._files, staging, self._torn_reads, is_saved_otherwise, left_out
        )
        is_member = MEMBER_OF in self._job.tags
        writers = await writers_of(self._engine, self._volume.name, is_member=is_member)
        async with AsyncExitStack() as stack:
            if users:
                self._report("copying SQLite databases")
                directory = await stack.enter_async_context(staging())
                copies = await self._copy_databases(directory, partial(read.survey, writers))
            self._report("saving files")
            if not self._has_fallen_back:  # else no copy was possible, and there is a doubt
                await stack.enter_async_context(read.reading(writers, list_snapshot))
            databases = copies.directory if copies is not None else None
            view = snapshots.view_of(self._files, "ro", databases, read.instant, left_out.paths)
            saved = await snapshots.save_files(
                self._restic, self._files, tags(), copies, excluded, at, view
            )
        if read.doubt:
            advice = _AGAINST_TORN_MEMBERS if is_member else _AGAINST_TORN_FILES
            self._doubts.insert(0, f"{read.doubt}: {advice}")  # the manager reads the first
            self._may_repeat |= read.may_repeat
            self._is_torn |= read.is_torn and not is_member
        return saved

    async def _copy_databases(self, directory: Path, walk: Walk) -> SqliteCopies:
        async with room_guard(directory, "a copy of a database"):
            mounts = file_mounts(self._volume.name, self._survey.writers())
            copies = await copy_databases(self._files, directory, walk, mounts)
        self._doubts += copies.warnings
        return copies
