"""Named volumes of this host: directories that outlive containers (Docker's `local` driver).

A volume is the directory `<directory>/<name>/_data`, with its record beside it. The containers
that use it are in the engine's container records, and the services that claim it are in the
assignments. A replicated volume has a placeholder there instead, and its files are in a
mount that the replicator provides. Called by the engine and the API, from several threads at
once; blocking.
"""

import asyncio
import contextlib
import os
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from shlex import quote

import structlog
from msgspec.structs import replace

from agent.disk.tree_removal import mounts_in, remove_tree_if_possible
from agent.volumes import placeholders, sources, users_file
from agent.volumes.child_calls import ChildCalls
from agent.volumes.damaged_records import UnreadVolume, VolumeFiles
from agent.volumes.records import (
    ANONYMOUS,
    ReplicatedVolume,
    Volume,
    check_volume,
    delete_mark,
    delete_record,
    rewrite_record,
    write_mark,
    write_record,
)
from shoal.common.clock import Clock
from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.linux.listings import matching
from shoal.common.linux.mountinfo import is_mounted, mount_points_below
from shoal.common.linux.programs import run_program
from shoal.common.linux.synced_files import sync_directory
from shoal.common.random_values import new_hex_id
from shoal.model.assignment import AssignedVolumes, OutdatedVolume
from shoal.model.errors import Conflict, InvalidArgument, NotFound, Unavailable
from shoal.model.services.dockerenv import with_users
from shoal.model.shoal_labels import KEPT_DATA, OPTIONS_CHANGED
from shoal.model.volumes.local_volumes import is_on_local_disk
from shoal.model.volumes.locations import MAX_REPORTED, VolumeReport
from shoal.model.volumes.snapshot_content import FILES_DIRECTORY

_log = structlog.get_logger(__name__)


_REMOVED = ".removed-"
STAGING = ".staging"
UsersOf = Callable[[str], Sequence[str]]
"""Returns the containers that use a volume."""


class Volumes:
    """All volumes of this host.

    Attributes:
        assigned: the managers' latest volume assignments.
        outdated: by volume name, markers for stale copies left when a service moved to another
            node.
        closed: by volume name, why the replicator lets nothing new use it.
        changing: likewise, for a volume whose directory or placeholder is being replaced.
        children: runs work on the files of replicated volumes.
        written: the anonymous volumes that tasks are known to have written to.

    `report_now` is called, in any thread, after a named volume is added or removed, and after a
    volume's first write. The next command may depend on that, and come before a heartbeat.
    """

    def __init__(
        self,
        directory: Path,
        clock: Clock,
        damaged: DamagedFiles | None = None,
        report_now: Callable[[], object] = lambda: None,
    ) -> None:
        self.directory = directory
        self._files = VolumeFiles(directory, damaged or DamagedFiles(directory, directory))
        self._clock = clock
        self._lock = threading.Lock()  # held only while a volume is created or removed
        self._claims: dict[str, set[str]] = {}
        remove_tree_if_possible(directory / STAGING)
        self._volumes: dict[str, Volume] = {}
        self.outdated: dict[str, OutdatedVolume] = {}
        for name in self._stored_names():
            self._load(name)
        self.written: set[str] = set()
        self.closed: dict[str, str] = {}
        self.changing: dict[str, str] = {}
        self.children = ChildCalls()
        self._report_now = report_now
        self._others: Sequence[tuple[Volume, bool]] = ()
        self._changes = 0
        self._reported = (-1, VolumeReport(), tuple[str, ...]())
        self.assigned = AssignedVolumes()
        self._half_removed = matching(directory, f"{_REMOVED}*")  # left by a crash

    @property
    def report(self) -> VolumeReport:
        """The list of this node's volumes for the managers, computed lazily."""
        return self._current_report()[1]

    @property
    def host_mounts(self) -> tuple[str, ...]:
        """Names of volumes, of any driver, backed by a host directory or device."""
        return self._current_report()[2]

    def _current_report(self) -> tuple[int, VolumeReport, tuple[str, ...]]:
        changes = self._changes  # read first: a thread may change the volumes meanwhile
        if self._reported[0] != changes:
            local = ((v, is_on_local_disk("local", v.options)) for v in self)
            tracked = {*self.outdated, *(claim.name for claim in self.assigned.claimed)}
            volumes = [
                (volume, is_here)
                for volume, is_here in (*local, *self._others)
                if not volume.anonymous or volume.name in tracked
            ]
            mounts = sorted(volume.name for volume, _ in volumes if volume.is_host_mount)
            self._reported = changes, _report(volumes), tuple(mounts[:MAX_REPORTED])
        return self._reported

    def assign(self, assigned: AssignedVolumes) -> None:
        """Apply the managers' volume assignments: service claims and outdated copies."""
        with self._lock:
            for mark in set(assigned.outdated).difference(self.assigned.outdated):
                self._mark(mark)
            self.assigned = assigned
            self._changes += 1

    def mark(self, mark: OutdatedVolume) -> None:
        """Mark a volume as an outdated copy before the managers know it."""
        with self._lock:
            self._mark(mark)

    def _mark(self, mark: OutdatedVolume) -> None:
        if (volume := self._volumes.get(mark.name)) is None or volume.options:
            return
        if isinstance(volume, ReplicatedVolume):  # its record says which copies are current
            return
        try:
            if volume.anonymous and not any(Path(volume.mountpoint).iterdir()):
                return  # there is no data to keep
            self.outdated[mark.name] = mark
            write_mark(self.directory / mark.name, mark)
            self._files.mark_is_intact(mark.name)
        except OSError as error:  # the managers' record still keeps tasks away
            _log.warning("outdated volume not marked", volume=mark.name, reason=str(error))

    def unmark(self, name: str) -> None:
        """Let tasks use an outdated copy again. Idempotent."""
        with self._lock:
            if name in self.outdated:
                delete_mark(self.directory / name)
                sync_directory(self.directory / name)
                del self.outdated[name]
                self._changes += 1

    def services_of(self, name: str) -> list[str]:
        """Return the services that claim a volume of any driver."""
        return sorted({claim.service for claim in self.assigned.claimed if claim.name == name})

    def is_adoptable(self, name: str) -> bool:
        """Whether a volume is anonymous, and has its data on this host's disk."""
        volume = self._volumes.get(name)
        return volume is not None and volume.anonymous and not volume.options

    def note_written(self, name: str) -> None:
        self.written.add(name)
        self._report_now()

    def adopted_by(self, service: str) -> dict[str, str]:
        """Return the anonymous volumes that a service's new task reuses, by mount path."""
        return {
            claim.adopted_at: claim.name
            for claim in self.assigned.claimed
            if claim.service == service and claim.adopted_at
            if self.is_adoptable(claim.name) and claim.name not in self.outdated
        }

    def keep_adopted(self) -> None:
        """Label the services' anonymous volumes, before the host leaves and loses its claims.

        An outdated copy would not serve the service again after the host has rejoined.
        """
        with self._lock:
            for name in {claim.name for claim in self.assigned.claimed if claim.adopted_at}:
                if not self.is_adoptable(name):
                    continue
                volume = self._volumes[name]
                volume = replace(volume, labels={**volume.labels, KEPT_DATA: "true"})
                self._volumes[name] = volume
                try:
                    rewrite_record(self.directory / name, volume)
                except OSError as error:  # a host with a full disk must be able to leave
                    _log.warning("kept volume not labelled", volume=name, reason=str(error))

    def __iter__(self) -> Iterator[Volume]:
        return iter(sorted(self._volumes.values(), key=lambda volume: volume.name))

    def __contains__(self, name: str) -> bool:
        return name in self._volumes

    def report_also(self, others: Sequence[tuple[Volume, bool]]) -> None:
        """Add plugin volumes to the report, each with whether its data is local."""
        with self._lock:
            has_changed, self._others = len(others) != len(self._others), others
            self._changes += 1
        if has_changed:
            self._report_now()

    def get(self, name: str) -> Volume:
        """Return a volume by name, or raise NotFound."""
        volume = self._volumes.get(name)
        if volume is None:
            raise NotFound(f"get {name}: no such volume")
        return volume

    def is_replicated(self, name: str) -> bool:
        return isinstance(self._volumes.get(name), ReplicatedVolume)

    def is_unread(self, name: str) -> bool:
        """Whether a volume's record is damaged."""
        return isinstance(self._volumes.get(name), UnreadVolume)

    def mount_of(self, name: str) -> Path | None:
        """Return the root of a replicated volume's file system, if it is mounted here."""
        volume = self._volumes.get(name)
        return volume.mount if isinstance(volume, ReplicatedVolume) else None

    def set_mount(self, name: str, mount: Path | None) -> None:
        """Record where a replicated volume's file system is mounted."""
        with self._lock:
            if isinstance(volume := self._volumes.get(name), ReplicatedVolume):
                files = (mount or self.directory / name) / FILES_DIRECTORY
                self._volumes[name] = replace(volume, mount=mount, mountpoint=str(files))
            elif mount is not None:
                raise NotFound(f"the node has no copy of volume {name}")

    async def on_files[T](self, name: str, work: Callable[[], T]) -> T:
        """Run blocking work on a volume's files; it must be picklable, for a replicated one."""
        if self.is_replicated(name):
            return await self.children.run(name, work)
        return await asyncio.to_thread(work)

    def why_closed(self, name: str) -> str:
        """Return why nothing new may use a volume, or ""."""
        if isinstance(volume := self._volumes.get(name), UnreadVolume) and volume.closed:
            return volume.closed
        if name in self.changing or not (self.is_replicated(name) or self._is_expected(name)):
            return self.changing.get(name, "")
        unmounted = "it is not mounted on this node" if self.mount_of(name) is None else ""
        return self.closed.get(name) or unmounted

    def _is_expected(self, name: str) -> bool:
        return self.assigned.replication.expects(name, exists=name in self)

    def check_open(self, name: str) -> None:
        if reason := self.why_closed(name):
            kind = "" if self.is_unread(name) else "replicated "
            raise Unavailable(f"{kind}volume {name} cannot be used: {reason}")

    @contextlib.contextmanager
    def reloading(self, name: str) -> Iterator[Volume | None]:
        """Yield a volume, whose directory or placeholder the block may replace or delete."""
        with self._lock:
            before = self._volumes.get(name)
            yield before
            self._load(name)
            self._changes += 1
            sync_directory(self.directory)

    def load_late(self) -> None:
        """Read the volumes that were missing at the start, because their disk was."""
        with self._lock:
            for name in self._stored_names():
                if (name not in self or self.is_unread(name)) and name not in self.changing:
                    self._load(name)
            self._changes += 1
        self._report_now()

    def _stored_names(self) -> list[str]:
        names = []
        for entry in matching(self.directory, "*"):
            with contextlib.suppress(InvalidArgument):  # such as lost+found
                check_volume(entry.name, "", {})
                names.append(entry.name)
        return names

    def _load(self, name: str) -> None:
        if (placeholder := placeholders.read(self.directory / name)) is not None:
            if not self.is_replicated(name):
                self._volumes[name] = self._unmounted(name, placeholder)
                self.outdated.pop(name, None)
        elif (volume := self._files.volume(name)) is not None:
            self._volumes[name] = volume
            if (mark := self._files.mark(name)) is not None:
                self.outdated[name] = mark
        else:
            self._volumes.pop(name, None)

    def expect(self, name: str) -> None:
        """Keep a plain volume that must exist from being created anew in silence."""
        with self._lock:
            if name in self._volumes or self._is_expected(name):
                return
            if (volume := self._files.lost(name)) is not None:
                self._volumes[name] = volume
                self._changes += 1

    def _unmounted(self, name: str, placeholder: placeholders.Placeholder) -> ReplicatedVolume:
        return ReplicatedVolume(
            name=name,
            created_at=placeholder.created_at,
            mountpoint=str(self.directory / name / FILES_DIRECTORY),
            labels=placeholder.labels,
        )

    def ensure(
        self,
        name: str = "",
        *,
        driver: str = "",
        labels: Mapping[str, str] | None = None,
        options: Mapping[str, str] | None = None,
        claimed_by: str = "",
    ) -> Volume:
        """Return the named volume, creating it if missing.

        Without a name, create an anonymous one.

        `claimed_by` is the id of a container that is being created and will use the volume. The
        claim protects the volume from removal until `release`. Without one, a damaged record is
        written again.
        """
        labels = dict(labels or {})
        if not name:
            name = new_hex_id()
            labels[ANONYMOUS] = ""
        with self._lock:
            if name not in self._volumes:
                check_volume(name, driver, options or {})
                self.check_open(name)
                self._volumes[name] = self._make(name, labels, options or {})
                self._changes += 1
                if ANONYMOUS not in labels:
                    self._report_now()
            elif self.is_unread(name) and not claimed_by:
                self._repair(name, driver, labels, options or {})
            if claimed_by:
                self._claims.setdefault(claimed_by, set()).add(name)
            return self._volumes[name]

    def _repair(
        self, name: str, driver: str, labels: Mapping[str, str], options: Mapping[str, str]
    ) -> None:
        check_volume(name, driver, options)
        unread = self._volumes[name]
        volume = Volume(
            name=name,
            created_at=unread.created_at,
            mountpoint=unread.mountpoint,
            labels=labels or unread.labels,
            options=dict(options),
        )
        self._files.make_directory(name)
        rewrite_record(self.directory / name, volume)
        self._volumes[name] = volume
        self._changes += 1
        self._files.record_is_intact(name)

    def record_options(self, name: str, options: Mapping[str, str]) -> None:
        """Give a volume the options with which a task has mounted it."""
        with self._lock:
            if (volume := self.get(name)).options != options:
                labels = {**volume.labels, OPTIONS_CHANGED: "true"}
                volume = replace(volume, labels=labels, options=dict(options))
                rewrite_record(self.directory / name, volume)
                self._volumes[name] = volume
                self._changes += 1

    def claim(self, name: str, container: str) -> None:
        """Protect a volume until `release`, for a container that is being created."""
        with self._lock:
            self._claims.setdefault(container, set()).add(name)

    def release(self, container: str) -> None:
        """Drop a container's claims, once it is recorded or its creation has failed."""
        self._claims.pop(container, None)

    def new_staging_directory(self) -> Path:
        """Create a temporary directory next to the volumes, deleted on agent restart."""
        self.directory.mkdir(parents=True, exist_ok=True)
        return new_staging_directory(self.directory)

    def temporary_directories(self) -> list[Path]:
        """Return the directories of copies that are being made, and of unfinished removals."""
        return [
            *matching(self.directory, f"{STAGING}/*"),
            *matching(self.directory, f"{_REMOVED}*"),
        ]

    def _make(self, name: str, labels: Mapping[str, str], options: Mapping[str, str]) -> Volume:
        volume = Volume(
            name=name,
            created_at=self._clock.now(),
            mountpoint=str(self.directory / name / FILES_DIRECTORY),
            labels=with_users(labels, None),
            options=dict(options),
        )
        Path(volume.mountpoint).mkdir(parents=True, mode=0o755, exist_ok=True)
        users_file.create(Path(volume.mountpoint))
        write_record(self.directory / name, volume)
        sync_directory(self.directory)
        return volume

    def mount(self, volume: Volume) -> None:
        """Mount the volume's device or share if needed; InvalidArgument if that fails."""
        if not is_mounted(_mount_point(volume)):
            sources.mount(volume.name, volume.options, Path(volume.mountpoint))

    def unmount(self, volume: Volume) -> None:
        """Unmount what `mount` mounted. Idempotent."""
        if not is_mounted(target := _mount_point(volume)):
            return
        commands = [["umount"]]
        if volume.options and mount_points_below(target):
            # Detach the whole tree at once. As a slave, it leaves its source's submounts alone.
            commands = [["mount", "--make-rslave"], ["umount", "--lazy"]]
        for command in commands:
            # Without the flag, they access the file system, which may hang.
            answer = run_program([*command, "--no-canonicalize", "--", str(target)])
            if answer.status != 0:
                raise Conflict(f"volume {volume.name} could not be unmounted: {answer.output}")

    def remove(
        self, name: str, users_of: UsersOf = lambda _: (), *, if_claimed: bool = False
    ) -> None:
        """Delete a volume, but never the files of a remote share or device that it mounts.

        Raises:
            Conflict: it is replicated, or a container uses it; or a service claims it, unless
                `if_claimed` is set; or something stays mounted in it.
        """
        volume = self.get(name)
        self.check_unused(name, users_of, if_claimed=if_claimed)
        self.unmount(volume)
        directory = self.directory / name
        with self._lock:
            self.check_unused(name, users_of, if_claimed=if_claimed)
            if mounted := mounts_in(directory):
                raise Conflict(
                    f"remove {name}: a file system is mounted in the volume. Unmount it first:"
                    f" umount {quote(str(mounted[-1]))}"
                )
            if self._volumes.pop(name, None) is None:
                raise NotFound(f"get {name}: no such volume")
            self._changes += 1
            self.outdated.pop(name, None)
            self.written.discard(name)
            with contextlib.suppress(OSError):  # it is gone, or something is mounted there
                directory = directory.rename(self.directory / f"{_REMOVED}{new_hex_id()}")
            delete_record(directory)  # not earlier: data without a record counts as damage
            earlier, self._half_removed = self._half_removed, []
        if not volume.anonymous:
            self._report_now()
        for removed in (directory, *earlier):
            remove_tree_if_possible(removed)
            if removed.name.startswith(_REMOVED) and os.path.lexists(removed):
                _log.warning("removed volume not deleted yet", path=str(removed))
                self._half_removed.append(removed)

    def check_not_replicated(self, name: str) -> None:
        """Refuse to remove one node's copy: only the managers delete a replicated volume."""
        if self.is_replicated(name):
            raise Conflict(
                f"remove {name}: the volume is replicated. To delete both copies and their"
                f" data, run on a manager: shoal volume rm {quote(name)}"
            )

    def check_unused(self, name: str, users_of: UsersOf, *, if_claimed: bool = False) -> None:
        """Refuse to remove a volume of any driver that a container or a service needs."""
        self.check_not_replicated(name)
        claims = list(self._claims.items())
        users = [*users_of(name), *(container for container, names in claims if name in names)]
        if users:
            raise Conflict(f"remove {name}: volume is in use - [{', '.join(users)}]")
        if not if_claimed and (services := self.services_of(name)):
            raise Conflict(
                f"remove {name}: volume is in use by service {', '.join(services)}. Remove the"
                " service first; or, to delete the volume and its data anyway, run on this"
                f" node: shoal volume rm {quote(name)}"
            )


def _mount_point(volume: Volume) -> Path:
    """Return a volume's mount point as the kernel lists it, without entering it."""
    path = Path(volume.mountpoint)
    return Path(os.path.realpath(path.parent), path.name)


def new_staging_directory(root: Path) -> Path:
    """Create a temporary directory among the volumes, or in a replicated one's file system."""
    directory = root / STAGING / new_hex_id()
    directory.parent.mkdir(mode=0o700, exist_ok=True)
    directory.mkdir(mode=0o755)
    return directory


def _report(named: Iterable[tuple[Volume, bool]]) -> VolumeReport:
    newest = sorted(named, key=lambda pair: (pair[0].created_at, pair[0].name))[-MAX_REPORTED:]
    is_local = {volume.name: is_here for volume, is_here in newest}
    return VolumeReport(
        local=tuple(name for name, local in is_local.items() if local),
        other=tuple(name for name, local in is_local.items() if not local),
    )
