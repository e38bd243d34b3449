"""Prepares the volumes that replace binds of a project directory.

Creates missing subpaths, as Compose creates a missing source, and assigns directories without
an explicit owner to the container's user. Called before each start. Blocking.
"""

import os
import stat
from contextlib import suppress
from itertools import islice
from pathlib import Path

from agent.engine.records import MountPoint, Record
from agent.runtime.oci import rootfs
from agent.volumes.seeding.entries import with_parents
from agent.volumes.seeding.volume_files import (
    PATH_CHANGED,
    closing_descriptor,
    open_directory,
    open_entry,
)
from shoal.model.apps.files.project_binds import CONTAINER_USER, bind_path, seed_images

_NEW_MODE = 0o755
_MAX_EMPTY_DIRECTORIES = 100


def prepare(record: Record, root: Path, with_options: set[str]) -> None:
    """Create subpaths and set owners in project volumes not in `with_options`."""
    for requested in record.host_config.mounts:
        if not bind_path(requested) or requested.source in with_options:
            continue
        for mount in record.mounts:
            if mount.type == "volume" and mount.name == requested.source:
                is_seeded = any(seed_images(requested))
                if not mount.is_of_plugin:
                    _prepare_mount(record, root, mount, is_seeded=is_seeded)


def _prepare_mount(record: Record, root: Path, mount: MountPoint, *, is_seeded: bool) -> None:
    volume, path = Path(mount.source), os.path.normpath(f"/{mount.subpath}").lstrip("/")
    try:
        _create_directories(volume, path)
        parent, _, name = path.rpartition("/")
        with open_directory(volume, parent) as directory, open_entry(directory, name) as held:
            status = os.fstat(held)
            if mount.rw and status.st_uid == CONTAINER_USER:
                _give_files(held, _owner_and_mode(record, root, mount)[0])
            elif mount.rw and (path or not is_seeded) and _is_unused(held, status):
                owner, mode = _owner_and_mode(record, root, mount)
                os.chown(f"/proc/self/fd/{held}", *owner)
                os.chmod(f"/proc/self/fd/{held}", mode)
    except OSError as error:
        if error.errno not in PATH_CHANGED:  # mounting it follows the symlink, or reports it
            raise


def _create_directories(volume: Path, path: str) -> None:
    for missing in reversed(list(with_parents(path))[:-1]):
        parent, _, name = missing.rpartition("/")
        with open_directory(volume, parent) as directory, suppress(FileExistsError):
            os.mkdir(name, _NEW_MODE, dir_fd=directory)
            with open_directory(volume, missing) as created:
                os.fchmod(created, _NEW_MODE)


def _is_unused(held: int, status: os.stat_result) -> bool:
    """Whether a directory is unchanged since creation and has only empty directories."""
    if status.st_mode != stat.S_IFDIR | _NEW_MODE or status.st_uid or status.st_gid:
        return False
    return _has_only_directories(held, _MAX_EMPTY_DIRECTORIES) >= 0


def _has_only_directories(held: int, allowed: int) -> int:
    """Return `allowed` minus the subdirectory count; negative if a file is found."""
    with os.scandir(f"/proc/self/fd/{held}") as entries:
        names = [entry.name for entry in islice(entries, allowed + 1)]
    for name in names:
        with open_entry(held, name) as child:
            if not stat.S_ISDIR(os.fstat(child).st_mode) or allowed < 1:
                return -1
            allowed = _has_only_directories(child, allowed - 1)
            if allowed < 0:
                return -1
    return allowed


def _owner_and_mode(
    record: Record, root: Path, mount: MountPoint
) -> tuple[tuple[int, int], int]:
    """Return the image directory's owner and mode, adjusted so the user can write."""
    user = rootfs.resolve_user(root, record.config.user)
    try:
        opened = rootfs.open_inside(root, mount.destination, os.O_PATH | os.O_DIRECTORY)
    except OSError:
        return (user.uid, user.gid), _NEW_MODE
    with closing_descriptor(opened):
        status = os.fstat(opened)
    owner = (user.uid, user.gid) if user.uid not in (0, status.st_uid) else None
    return owner or (status.st_uid, status.st_gid), stat.S_IMODE(status.st_mode) | stat.S_IRWXU


def _give_files(held: int, owner: tuple[int, int]) -> None:
    """Chown files with no explicit owner; `held` last, so a crash can resume."""
    if owner[0] == 0:  # root needs no ownership, but another service's user may
        return
    if stat.S_ISDIR(os.fstat(held).st_mode):
        for _, directories, files, directory in os.fwalk(".", dir_fd=held):
            for name in (*directories, *files):
                with suppress(FileNotFoundError):
                    if os.lstat(name, dir_fd=directory).st_uid == CONTAINER_USER:
                        os.chown(name, *owner, dir_fd=directory, follow_symlinks=False)
    if not stat.S_ISLNK(os.fstat(held).st_mode):
        os.chown(f"/proc/self/fd/{held}", *owner)
