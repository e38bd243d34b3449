"""Swaps a volume's directory and the placeholder of a replicated volume. Blocking.

Each swap is one rename, so a crash leaves the directory or the placeholder, never neither.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

from agent.disk import renames
from agent.disk.tree_removal import remove_tree, remove_tree_if_possible
from agent.volumes import placeholders
from agent.volumes.image_content import is_empty
from agent.volumes.local_driver import STAGING, Volumes
from agent.volumes.records import ReplicatedVolume, Volume, check_volume, write_record
from agent.volumes.seeding.record_file import RecordFile
from shoal.common.linux.listings import matching
from shoal.common.linux.mountinfo import mounts
from shoal.common.linux.synced_files import sync_directory
from shoal.model.errors import Conflict, FailedPrecondition, NotFound
from shoal.model.services.dockerenv import with_users
from shoal.model.volumes.snapshot_content import FILES_DIRECTORY

_ORIGINALS = ".originals"


def hold(volumes: Volumes, name: str, labels: Mapping[str, str], now: datetime) -> None:
    """Put a placeholder in the place of no volume, or of an empty one."""
    check_volume(name, "", {})
    with _scratch(volumes) as scratch, volumes.reloading(name) as present:
        if isinstance(present, ReplicatedVolume):
            return
        place = volumes.directory / name
        files = place / FILES_DIRECTORY
        if (present and present.options) or (files.is_dir() and not is_empty(files)):
            raise name_taken(name)
        placeholders.write(scratch / name, now, with_users(labels, None))
        if place.is_dir():
            renames.exchange(scratch / name, place)
        else:
            (scratch / name).rename(place)


def name_taken(name: str) -> Conflict:
    return Conflict(
        f"the node has another volume named {name}. If its data is not needed, delete it on"
        f" that node: docker volume rm {name}"
    )


def check_convertible(volume: Volume) -> None:
    if volume.options:
        raise FailedPrecondition(
            f"volume {volume.name} cannot be replicated: it only mounts"
            f" {volume.options.get('device')}"
        )


def set_aside(volumes: Volumes, name: str) -> Path:
    """Replace an unused volume's directory with a placeholder; return where it is now."""
    volume, original = volumes.get(name), _original(volumes, name)
    if not isinstance(volume, ReplicatedVolume):
        _check_own_files(volumes.directory.resolve() / name)
        _vacant_original(volumes, name)
        RecordFile(Path(volume.mountpoint)).keep_origin()
        placeholders.write(original, volume.created_at, volume.labels)
        sync_directory(original.parent)
        with volumes.reloading(name):
            renames.exchange(original, volumes.directory / name)
    if not original.is_dir():
        raise NotFound(f"the original directory of volume {name} is no longer on the node")
    return original


def _check_own_files(directory: Path) -> None:
    """Refuse a volume whose files are kept elsewhere: its directory's copy would lack them."""
    files = directory / FILES_DIRECTORY
    found = [f"{path} is a symbolic link" for path in (directory, files) if path.is_symlink()]
    found += (
        f"{mount.mount_point} is a mount point"
        for mount in mounts()
        if mount.mount_point.is_relative_to(directory)
    )
    if found:
        raise FailedPrecondition(
            f"{found[0]}. Move the files into Shoal's own directory to replicate them"
        )


def restore_original(volumes: Volumes, name: str) -> None:
    """Replace a placeholder with the original, unless that has been done."""
    if volumes.is_replicated(name):
        original = set_aside(volumes, name)
        with volumes.reloading(name):
            renames.exchange(original, volumes.directory / name)
    drop_original(volumes, name)


def drop_original(volumes: Volumes, name: str) -> None:
    original = _original(volumes, name)
    if original.is_dir():
        with _scratch(volumes) as scratch:  # so that no partly deleted original stays
            original.rename(scratch / name)
            sync_directory(original.parent)
            remove_tree(scratch / name)
    else:
        original.unlink(missing_ok=True)


def replace_original(volumes: Volumes, name: str, extracted: Path) -> None:
    """Make the synced copy of a volume's whole file system its original."""
    files = extracted / FILES_DIRECTORY
    if files.is_symlink() or not files.is_dir():
        raise FailedPrecondition(f"the file system of volume {name} lacks its directory")
    RecordFile(files).keep_origin()
    remove_tree(extracted / STAGING)
    held, place = volumes.get(name), volumes.directory / name
    plain = Volume(
        name=name,
        created_at=held.created_at,
        mountpoint=str(place / FILES_DIRECTORY),
        labels=held.labels,
    )
    write_record(extracted, plain)
    original = _vacant_original(volumes, name)
    extracted.rename(original)
    sync_directory(original.parent)


def forget(volumes: Volumes, name: str) -> None:
    """Delete a placeholder and the original. A plain volume of that name stays."""
    drop_original(volumes, name)
    if volumes.is_replicated(name):
        with volumes.reloading(name):
            (volumes.directory / name).unlink()


def originals(volumes: Volumes) -> list[Path]:
    """Return the directories that conversions keep until they are confirmed."""
    return matching(volumes.directory / _ORIGINALS, "*")


def _original(volumes: Volumes, name: str) -> Path:
    check_volume(name, "", {})
    return volumes.directory / _ORIGINALS / name


def _vacant_original(volumes: Volumes, name: str) -> Path:
    """Delete the original of an earlier conversion, and return its place."""
    drop_original(volumes, name)
    original = _original(volumes, name)
    original.parent.mkdir(mode=0o700, exist_ok=True)
    sync_directory(volumes.directory)
    return original


@contextmanager
def _scratch(volumes: Volumes) -> Iterator[Path]:
    directory = volumes.new_staging_directory()
    try:
        yield directory
    finally:
        remove_tree_if_possible(directory)
