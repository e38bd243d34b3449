"""Notices the first write of an app's task to each of its anonymous volumes.

The managers then keep the service with that volume. Until the write, inotify watches the
volume's directories, so an idle task costs nothing. Afterwards nothing looks at it again.
"""

import asyncio
import os
import re
import shlex
import stat
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import cache, partial
from pathlib import Path

import structlog

from agent.engine.bundle_preparation import ROOT
from agent.engine.container import Container
from agent.engine.records import Record
from agent.runtime.oci import rootfs
from agent.volumes import written_files
from agent.volumes.local_driver import Volumes
from agent.volumes.records import Volume
from agent.volumes.written_files import Content, Mounted
from shoal.common.aio.dedicated_thread import run_in_dedicated_thread
from shoal.common.aio.waiting import wait_for_event
from shoal.common.linux import inotify
from shoal.common.linux.inotify import Inotify
from shoal.model.apps.versions import app_of
from shoal.model.volumes.written_volumes import is_temporary_path

_log = structlog.get_logger(__name__)

MAX_WATCHES = 1000
"""For one volume. The kernel's limit is shared with the logs of all containers."""
PAUSE_SECONDS = 1.0
_PAUSE_FACTOR, _UNWATCHED_FACTOR = 20, 1000
"""A look is followed by this multiple of its processor time; the second if watches lack."""
_CHANGES = inotify.CREATE | inotify.MODIFY | inotify.MOVED_TO
_NETWORK_FILES = ("/etc/hostname", "/etc/hosts", "/etc/resolv.conf")
_SAVE_FLAG = re.compile(r"""--save[\s="']+\d""")
_SAVE_SETTING = re.compile(r"""^\s*(save\s+["']?\d|include\s)""", re.IGNORECASE | re.MULTILINE)
_CONFIG_FILE = re.compile(r"""[^\s"']+\.conf\b|(?<=-server )[./][^\s"';]+""")
_MAX_CONFIG_BYTES = 1 << 20


def anonymous_mounts(volumes: Volumes, record: Record) -> dict[str, str]:
    """Return a container's anonymous plain local volumes, by mount path."""
    return {
        mount.destination: mount.name
        for mount in record.mounts
        if mount.type == "volume"
        and volumes.is_adoptable(mount.name)
        and all(mount.name != named.source for named in record.host_config.mounts)
    }


class VolumeWrites:
    """Adds volumes to `Volumes.written`."""

    def __init__(self, volumes: Volumes, watches: Inotify) -> None:
        self._volumes = volumes
        self._watches = watches

    def paths_to_watch(self, record: Record) -> list[str]:
        if not record.owner or not app_of(record.config.labels):
            return []
        return [
            path
            for path, name in anonymous_mounts(self._volumes, record).items()
            if name not in self._volumes.written and not is_temporary_path(path)
        ]

    async def watch(self, container: Container, path: str) -> None:
        """Return once the running container's volume at `path` is known to be written."""
        record = container.record
        volume = self._volumes.get(anonymous_mounts(self._volumes, record)[path])
        mounted = Mounted(
            root=container.directory / ROOT / rootfs.MERGED,
            destination=path,
            mount_points={
                *_NETWORK_FILES,
                *(m.destination for m in (*record.mounts, *record.files)),
            },
            keeps_snapshots=cache(partial(is_told_to_save, record)),
        )
        known = await asyncio.to_thread(written_files.read_content, volume)
        if known is None or not known.is_written:
            await self._wait_for_write(volume, mounted, known)
        self._volumes.note_written(volume.name)

    async def _wait_for_write(
        self, volume: Volume, mounted: Mounted, known: Content | None
    ) -> None:
        watched = [Path(volume.mountpoint)]
        while True:
            with ExitStack() as stack:
                changed = asyncio.Event()
                has_all = self._watch(stack, watched, changed)
                look = await run_in_dedicated_thread(
                    partial(written_files.look, volume, mounted, known)
                )
                if look.content != known:
                    await _store(volume, known := look.content)
                if look.content.is_written:
                    return
                if {*look.directories} <= {*watched}:
                    seconds = max(PAUSE_SECONDS, _UNWATCHED_FACTOR * look.seconds)
                    await wait_for_event(changed, None if has_all else seconds)
            watched = look.directories
            await asyncio.sleep(max(PAUSE_SECONDS, _PAUSE_FACTOR * look.seconds))

    def _watch(
        self, stack: ExitStack, directories: Sequence[Path], changed: asyncio.Event
    ) -> bool:
        """Watch directories until the stack closes; return whether all are watched."""
        for directory in directories[:MAX_WATCHES]:
            try:
                stack.enter_context(self._watches.watch(directory, _CHANGES, changed))
            except OSError:  # it is gone, or the kernel's limit is reached
                return False
        return len(directories) <= MAX_WATCHES


async def _store(volume: Volume, content: Content) -> None:
    try:
        await asyncio.to_thread(written_files.write_content, volume, content)
    except OSError as error:  # the managers still learn of a write
        _log.warning("volume's content not recorded", volume=volume.name, reason=str(error))


def is_told_to_save(record: Record) -> bool:
    """Whether the user has configured snapshots. Redis also writes them without that.

    A configuration file that cannot be read counts, because it may ask for them. That does not
    hold if the container has just exited.
    """
    root = Path(f"/proc/{record.state.pid}/root")
    if _SAVE_FLAG.search(shlex.join((*record.command, *(record.config.env or ())))):
        return True
    try:
        return any(map(_SAVE_SETTING.search, _config_texts(record, root)))
    except OSError:
        return os.access(root, os.F_OK)


def _config_texts(record: Record, root: Path) -> Iterator[str]:
    for name in _CONFIG_FILE.findall(" ".join(record.command)):
        path = Path("/", record.config.working_dir, name)
        opened = rootfs.open_inside(root, str(path), os.O_RDONLY | os.O_NONBLOCK)
        with os.fdopen(opened, "rb") as file:
            if not stat.S_ISREG(os.fstat(opened).st_mode):
                raise OSError(f"{path} is not a regular file")
            yield file.read(_MAX_CONFIG_BYTES).decode(errors="replace")
