"""Keeps containers from binding the empty mount point of a share or a local disk.

A share is expected if the host mounts it at boot, or if it was mounted when a container or a
deploy used a path in it. Only the mount table is read here; child processes touch the shares.

A disk is expected if it was mounted when a container used a path in it. If the host only mounts
it at boot, a path that has files does not wait: those files are what its containers have used.
"""

import asyncio
import errno
import os
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from shlex import quote
from weakref import WeakValueDictionary

import msgspec

from agent.disk import state_files
from agent.plugins.declared_shares import AUTOMOUNT, Share, declared_shares
from agent.plugins.local_disks import disks_of, is_disk_mounted
from agent.plugins.mount_children import MountChildren
from agent.plugins.remote_mounts import RemoteMounts, is_remote_filesystem
from agent.task_delays import mount_deadline
from shoal.common.aio.dedicated_thread import run_in_dedicated_thread
from shoal.common.clock import monotonic
from shoal.common.linux.checked_reads import DamagedFile
from shoal.common.linux.mountinfo import Mount, mount_containing
from shoal.model.api.host_problems import Remedy
from shoal.model.errors import Conflict, NotFound, Unavailable
from shoal.model.nodes import state_records
from shoal.model.stored_causes import Why
from shoal.model.volumes.data_mounts import is_data_path

_POLL_SECONDS = 1.0
_AUTOMOUNT_SECONDS = 10.0
"""The pause after a failed automount. systemd gives up for good after five in ten seconds."""
_UNKNOWN_SHARES = (
    "It lists the shares and disks that containers have used. Any missing or empty directory"
    " may be one that is not mounted, so containers that bind such a directory wait."
)
_DISK = "disk:"
"""Marks a disk in the file, where a plain path is a share."""
_DISCONNECTED = (errno.ENOTCONN, errno.ESTALE, errno.EHOSTDOWN)


class BoundPath(msgspec.Struct, frozen=True):
    """A path of the host that a container mounts, with or without the mounts below it.

    Attributes:
        had_data: the directory itself is awaited, instead of being created empty.
    """

    path: str
    propagation: str = ""
    is_recursive: bool = False
    had_data: bool = False


class ShareNotMounted(Unavailable):
    """A container lacks a share or disk. `delay` is what its task reports."""

    def __init__(self, bound: BoundPath, share: Share, cause: str) -> None:
        super().__init__(f"{share.noun} {share.point} {cause}")
        self.bound = bound
        self.share = share
        why = Why.WAITS_FOR_DISK if share.is_disk else Why.WAITS_FOR_SHARE
        self.delay = why(str(share.point), cause).text


class DirectoryGone(ShareNotMounted):
    """A directory that has had data is missing, although no share or disk is."""

    def __init__(self, bound: BoundPath) -> None:
        cause = (
            "has had data and is gone from its node. Put the data or a backup of it at that"
            f" path. To start without the data, run on that node: mkdir -p {quote(bound.path)}"
        )
        super().__init__(bound, Share(Path(bound.path), ""), cause)
        self.delay = Why.WAITS_FOR_DIRECTORY(bound.path, cause).text


class _Finding(msgspec.Struct, frozen=True):
    """A path without symbolic links, its remote mount, and the share that it lacks.

    Attributes:
        automounts: the needed shares below the path that no access has mounted yet.
    """

    real: Path
    holder: Mount | None
    missing: Share | None
    automounts: Sequence[Path]


class Shares:
    """The shares and disks that this host expects. `etc` has its fstab and systemd's units."""

    def __init__(
        self,
        state: Path,
        files: state_files.StateFiles,
        children: MountChildren,
        remote_mounts: Callable[[], Awaitable[RemoteMounts]],
        etc: Path = Path("/etc"),
    ) -> None:
        self._state = state
        self._file = state / state_records.SHARES
        self._files = files
        self._children = children
        self._remote_mounts = remote_mounts
        self._etc = etc
        self._damage = ""
        self._seen = self._read()
        self._writing = asyncio.Lock()
        self._probing = WeakValueDictionary[Path, asyncio.Lock]()
        self._failed_automounts: dict[Path, tuple[float, str]] = {}

    def _read(self) -> dict[str, str]:
        self._damage = ""
        try:
            parse = partial(msgspec.json.decode, type=dict[str, str])
            pairs = self._files.read_checked(self._file, parse)
        except FileNotFoundError:
            return {}
        except DamagedFile as damage:
            self._damage = str(damage)
            mount = Remedy(
                label="Mount all network shares and data disks, then delete the file",
                command=f"sudo rm -r {quote(str(self._file))}",
            )
            self._files.damaged.report(damage, _UNKNOWN_SHARES, (mount,))
            return {}
        self._files.damaged.intact(self._file)
        return dict(pairs)

    async def check(self, paths: Iterable[BoundPath]) -> None:
        """Have automounts mount the shares of these paths.

        Raises:
            ShareNotMounted: a share, disk or awaited directory is missing, or a share is
                disconnected.
            Unavailable: an automount hangs.
        """
        if self._damage:
            since = self._seen
            self._seen = self._read() | since
            if since:
                await self._write()
        for bound in paths:
            found = await self._find(bound)
            if found.holder is not None and not _may_provide(bound, found.holder.mount_point):
                found = await self._probed(bound, found, found.holder)
            if (share := found.missing) is not None:
                raise ShareNotMounted(bound, share, self._cause(bound, share))
            if self._damage and await self._may_be_share(found):
                cause = f"may not be mounted: {self._damage}. For the remedy, run: shoal doctor"
                raise ShareNotMounted(bound, Share(found.real, ""), cause)
            for point in found.automounts:
                await self._trigger(bound, point)
            is_local = bound.had_data and found.holder is None
            if is_local and not await run_in_dedicated_thread(found.real.exists):
                raise DirectoryGone(bound)

    async def _may_be_share(self, found: _Finding) -> bool:
        if found.holder is not None or not self._can_be_share(found.real):
            return False
        return await run_in_dedicated_thread(partial(_is_missing_or_empty, found.real))

    async def wait(self, lack: ShareNotMounted) -> None:
        """Return when the share is mounted, or is missing for another reason."""
        while True:
            await asyncio.sleep(_POLL_SECONDS)
            try:
                await self.check([lack.bound])
            except ShareNotMounted as again:
                if again.delay == lack.delay:
                    continue
            return

    async def remember(self, paths: Iterable[str], *, of_volumes: bool = False) -> None:
        """Expect the shares and disks that these paths are in now, also after a reboot.

        A disk in the agent's directory counts only for the directories `of_volumes`, because
        the agent makes other mounts there itself.
        """
        if not (wanted := list(paths)):
            return
        remote = await self._remote_mounts()
        holders = await run_in_dedicated_thread(lambda: list(map(remote.holder, wanted)))
        found = {
            str(mount.mount_point): mount.filesystem
            for mount in holders
            if mount is not None and self._can_be_share(mount.mount_point)
            if mount.filesystem != AUTOMOUNT or str(mount.mount_point) not in self._seen
        }
        disks = await run_in_dedicated_thread(lambda: self._disks_of(wanted, remote))
        found |= {
            f"{_DISK}{mount.mount_point}": mount.filesystem
            for mount in disks
            if of_volumes or self._can_be_share(mount.mount_point)
        }
        if not found.items() <= self._seen.items():
            self._seen = self._seen | found
            await self._write()

    def _disks_of(self, paths: Sequence[str], remote: RemoteMounts) -> list[Mount]:
        declared = [share for share in self._declared(remote) if share.is_disk]
        found = disks_of(paths, declared, remote)
        return [mount for mount in found if self._can_be_disk(mount.mount_point)]

    def _remembered(self) -> list[Share]:
        return [
            Share(Path(key.removeprefix(_DISK)), filesystem, is_disk=key.startswith(_DISK))
            for key, filesystem in self._seen.items()
        ]

    async def forget(self, path: str) -> None:
        """Let containers use the directory under a share or disk that was removed for good."""
        remote = await self._remote_mounts()
        point = await run_in_dedicated_thread(partial(remote.resolve, path))
        for share in await run_in_dedicated_thread(partial(self._declared, remote)):
            if share.point == point:
                raise Conflict(f"the host mounts {point} at boot: first {_removal(share)}")
        remembered = self._remembered()
        if not (found := [share for share in remembered if share.point == point]):
            known = ", ".join(sorted({str(share.point) for share in remembered})) or "none"
            raise NotFound(
                f"the node remembers no share or disk at {point}; it remembers {known}"
            )
        if not (gone := [share for share in found if not _is_mounted(share, point, remote)]):
            raise Conflict(f"{found[0].noun} {point} is mounted: unmount it first")
        keys = {f"{_DISK if share.is_disk else ''}{point}" for share in gone}
        self._seen = {key: kind for key, kind in self._seen.items() if key not in keys}
        await self._write()

    def _can_be_share(self, point: Path) -> bool:
        """Not the system's own mounts, nor the agent's, nor a name that JSON cannot hold."""
        is_own = point.is_relative_to(self._state)
        return is_data_path(str(point)) and not is_own and str(point).isprintable()

    def _can_be_disk(self, point: Path) -> bool:
        """Not the system's own mounts, nor one without which the agent has no containers."""
        has_state = self._state.is_relative_to(point)
        return is_data_path(str(point)) and not has_state and str(point).isprintable()

    async def _write(self) -> None:
        if self._damage:  # a new list would lack the shares that are not mounted now
            return
        async with self._writing:
            content = msgspec.json.encode(self._seen)
            await asyncio.to_thread(self._files.keep, self._file, content, state_files.replace)

    async def _find(self, bound: BoundPath) -> _Finding:
        remote = await self._remote_mounts()
        seen = self._remembered()
        return await run_in_dedicated_thread(
            lambda: _finding(bound, self._declared(remote), seen, remote)
        )

    def _declared(self, remote: RemoteMounts) -> list[Share]:
        found = (
            msgspec.structs.replace(share, point=remote.resolve(str(share.point)))
            for share in declared_shares(self._etc)
        )
        return [share for share in found if not share.is_disk or self._can_be_disk(share.point)]

    async def _probed(self, bound: BoundPath, found: _Finding, holder: Mount) -> _Finding:
        """Access a share, which makes an automount mount it and shows a lost connection."""
        point = holder.mount_point
        if holder.filesystem != AUTOMOUNT:
            # A share that is slow or hangs is mounted: the runtime has a deadline for it.
            if (error := await self._children.check(str(point))) in _DISCONNECTED:
                cause = f"is disconnected ({os.strerror(error)}): mount it again"
                raise ShareNotMounted(bound, Share(point, holder.filesystem), cause)
            return found
        if "indirect" in holder.options.split(","):  # each name in it is a share
            if found.real == point:
                return found
            point /= found.real.relative_to(point).parts[0]
        await self._trigger(bound, point)
        return await self._find(bound)

    async def _trigger(self, bound: BoundPath, point: Path) -> None:
        if failure := await self._automount(point):
            cause = f"is not mounted: its automount fails ({failure}). Check its server"
            raise ShareNotMounted(bound, Share(point, AUTOMOUNT), cause)

    async def _automount(self, point: Path) -> str:
        """Return why an automount fails, or ""."""
        lock = self._probing.setdefault(point, asyncio.Lock())
        async with mount_deadline([str(point)]), lock:
            retry_at, failure = self._failed_automounts.pop(point, (0.0, ""))
            if monotonic() >= retry_at:
                try:
                    exists = await self._children.exists(f"{point}/.")
                    failure = "" if exists else os.strerror(errno.ENOENT)
                except OSError as error:
                    failure = str(error.strerror)
                retry_at = monotonic() + _AUTOMOUNT_SECONDS
            if failure:
                self._failed_automounts[point] = retry_at, failure
            return failure

    def _cause(self, bound: BoundPath, share: Share) -> str:
        steps = [_removal(share)] if share.declared_in is not None else []
        if any(other.point == share.point for other in self._remembered()):
            steps.append(
                f"run on its node: shoal volume forget-share {quote(str(share.point))}"
            )
        if share.is_disk:
            return (
                f"is not mounted, so {bound.path} would lack its data. Mount the disk. If it is"
                " gone for good or the data has moved, first put the data or a backup of it"
                f" at that path, then {' and '.join(steps)}"
            )
        return (
            f"is not mounted ({share.filesystem}), so {bound.path} would get the local disk"
            f" instead. Mount it; or, if it is gone for good, {' and '.join(steps)}"
        )


def _finding(
    bound: BoundPath, declared: Sequence[Share], seen: Sequence[Share], remote: RemoteMounts
) -> _Finding:
    real = remote.resolve(bound.path)
    used = {share.point for share in seen}
    needed = [share for share in (*declared, *seen) if _needs(bound, real, share)]
    lacking = (
        share
        for share in needed
        if not _is_mounted(share, real, remote)
        if not share.is_disk or share.point in used or _would_start_empty(real, share, remote)
    )
    first = min(lacking, key=lambda share: share.point, default=None)
    below = (share.point for share in needed if not real.is_relative_to(share.point))
    automounts = [
        point
        for point in below
        if (top := mount_containing(point, remote.table)) and top.filesystem == AUTOMOUNT
    ]
    return _Finding(real, remote.holder(bound.path), first, automounts)


def _would_start_empty(real: Path, disk: Share, remote: RemoteMounts) -> bool:
    """Whether a path in a disk that no container has used has no files without that disk."""
    is_local = real.is_relative_to(disk.point) and not remote.hold(str(real))
    return is_local and _is_missing_or_empty(real)


def _is_missing_or_empty(path: Path) -> bool:
    return not any(path.iterdir()) if path.is_dir() else not path.exists()


def _needs(bound: BoundPath, real: Path, share: Share) -> bool:
    """Whether a bind must wait for a share: one that it is in, or one that it would miss."""
    is_declared = share.declared_in is not None
    if real.is_relative_to(share.point):
        return is_declared or share.is_disk or not _may_provide(bound, share.point)
    gets_later_mounts = bound.propagation in ("rslave", "rshared")
    is_above = bound.is_recursive and share.point.is_relative_to(real)
    return is_declared and is_above and is_data_path(str(real)) and not gets_later_mounts


def _may_provide(bound: BoundPath, point: Path) -> bool:
    """Whether the container may be the one that mounts the share, as rclone's can."""
    return bound.propagation.endswith("shared") and Path(bound.path) == point


def _is_mounted(share: Share, path: Path, remote: RemoteMounts) -> bool:
    """Whether a share is mounted, or a path below its mount point is in a deeper mount."""
    point = share.point
    if share.is_disk and is_disk_mounted(point, path, remote.table):
        return True
    holder = mount_containing(path if path.is_relative_to(point) else point, remote.table)
    if holder is None or not holder.mount_point.is_relative_to(point):
        # Below an automount, a name cannot be on the local disk.
        return holder is not None and holder.filesystem == AUTOMOUNT
    if share.is_disk:  # only a bind of the directory onto itself is there
        return False
    # An automount does not tell its type in advance, and may turn out to be a local disk.
    if any((m.mount_point, m.filesystem) == (point, AUTOMOUNT) for m in remote.table):
        return True
    return holder.mount_point != point or is_remote_filesystem(holder.filesystem)


def _removal(share: Share) -> str:
    file = share.declared_in
    if file is not None and file.suffix in (".mount", ".automount"):
        return f"disable the unit {file.name}"
    return f"remove it from {file}"
