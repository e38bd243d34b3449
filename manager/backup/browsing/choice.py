"""Finds the volume, the snapshot and the path in it that a request for files means. Pure."""

import posixpath
from collections.abc import Iterator, Sequence
from pathlib import PurePosixPath
from typing import NamedTuple

from manager.backup.volume_restore import restore_plan
from manager.backup.volumes.catalog import Saved
from manager.backup.volumes.coverage import AppVolume
from manager.backup.volumes.restore_targets import targets_of
from manager.state.view import View, adopted_volumes
from shoal.model.api.backup_files import OTHER_FILES_FOLDER, BackupOrigin
from shoal.model.api.volume_backups import RestoreRequest, app_command, is_same_volume
from shoal.model.apps.versions import short_name
from shoal.model.backups.backup_path import BackupPath
from shoal.model.backups.volume_backups import DUMP
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.formats.wording import first_names, with_suggestion
from shoal.model.volumes.local_volumes import may_be_same, volume_mounts

_MAX_PATH_BYTES = 4096


class Location(NamedTuple):
    """A path in the backups of a volume.

    Attributes:
        copy: a slot or a node's name, if the user has chosen one of the volume's copies.
        is_mounted: the user has named the path at which a service sees it.
        needs_dump: the user has named a service, and a path outside of its only volume.
    """

    repository: str
    copy: str
    path: str
    is_mounted: bool = False
    needs_dump: bool = False


class _Mount(NamedTuple):
    target: str
    subpath: str
    volume: AppVolume


def check_request(wanted: BackupPath) -> None:
    normalized(wanted.path)
    if not (wanted.service or wanted.volume):
        raise InvalidArgument("name a volume or a service", field="volume")
    if wanted.snapshot and (wanted.at or wanted.backup):
        raise InvalidArgument("a snapshot needs no time or backup", field="snapshot")
    restore_plan.check_request(RestoreRequest(at=wanted.at, backup=wanted.backup))


def normalized(path: str) -> str:
    """Return an absolute path without `.` and `..`, so that it stays below its root."""
    if "\0" in path or len(path.encode(errors="replace")) > _MAX_PATH_BYTES:
        raise InvalidArgument(
            f"a path has at most {_MAX_PATH_BYTES} bytes, and no NUL character", field="path"
        )
    return posixpath.normpath("/" + path.lstrip("/"))


def locate(view: View, app: str, wanted: BackupPath, repositories: Sequence[str]) -> Location:
    """Prefer a path in a service's mounts, then a volume's name, then a service's dump."""
    path, mounts = normalized(wanted.path), list(_mounts(view, app, wanted))
    replica = wanted.service.partition(".")[2]
    if around := [m for m in mounts if PurePosixPath(path).is_relative_to(m.target)]:
        mount = max(around, key=lambda mount: (len(mount.target), _has_copy(mount, replica)))
        inner = normalized(f"{mount.subpath}/{posixpath.relpath(path, mount.target)}")
        return Location(mount.volume.name, replica, inner, is_mounted=True)
    own = {target.name for target in targets_of(view, app)}
    for volume, copy in _readings(wanted.volume):
        if named := [name for name in repositories if is_same_volume(volume, app, name)]:
            if volume in named and (volume in own or wanted.snapshot):
                return Location(volume, copy, path)
            return Location(max(named, key=lambda name: (name in own, len(name))), copy, path)
    if len({mount.volume.name for mount in mounts}) == 1:
        return Location(mounts[0].volume.name, replica, path, needs_dump=True)
    raise not_backed_up(view, app, wanted)


def _has_copy(mount: _Mount, replica: str) -> bool:
    """A volume's name may have a placeholder, so that each replica has its own repository."""
    return replica in (mount.volume.copy, mount.volume.hostname)


def _readings(text: str) -> Iterator[tuple[str, str]]:
    """Yield the ways to read a name as a volume and a copy; both may contain dots."""
    parts = text.split(".")
    for length in range(len(parts), 0, -1):
        yield ".".join(parts[:length]), ".".join(parts[length:])


def _mounts(view: View, app: str, wanted: BackupPath) -> Iterator[_Mount]:
    for service in view.services_of_app(app):
        if wanted.service.partition(".")[0] not in (
            short_name(service.spec),
            service.spec.name,
        ):
            continue
        adopted = adopted_volumes(view, service)
        for volume in targets_of(view, app):
            for mount in volume_mounts(service.spec):
                if may_be_same(volume.volume, mount.source):
                    subpath = mount.volume_options.subpath if mount.volume_options else ""
                    yield _Mount(normalized(mount.target), subpath, volume)
            for target, name in adopted.names.items() if adopted else ():
                if name == volume.volume:
                    yield _Mount(normalized(target), "", volume)


def not_backed_up(view: View, app: str, wanted: BackupPath) -> NotFound:
    """Return the error for a name or path without a backup. It names nothing of other apps."""
    if targets := sorted({mount.target for mount in _mounts(view, app, wanted)}):
        return NotFound(
            f"no backup of service {wanted.service} has {wanted.path[:255]}: its volumes are at"
            f" {first_names(targets, 10)}. See `{app_command('backups', app)}`"
        )
    name = (wanted.volume or wanted.service)[:255]
    sentence = (
        f"app {app} has no backup of a volume {name!r}, and no such service with volumes: name"
        f" a volume from `{app_command('backups', app)}`"
    )
    known = {
        key
        for service in view.services_of_app(app)
        for mount in volume_mounts(service.spec)
        for key in (short_name(service.spec), mount.source.removeprefix(f"{app}_"))
    }
    return NotFound(with_suggestion(sentence, name, known))


def choose(
    app: str, wanted: BackupPath, location: Location, saved: Sequence[Saved]
) -> tuple[Saved, BackupOrigin]:
    """Choose among the snapshots of one repository as a restore does, and then one copy."""
    request = RestoreRequest(
        at=wanted.at,
        backup=wanted.backup,
        snapshots=(wanted.snapshot,) if wanted.snapshot else (),
    )
    copies = restore_plan.chosen_snapshots(app, request, saved)
    names = [entry.copy.removeprefix("@") for entry in copies]
    matching = (
        entry
        for entry, name in zip(copies, names, strict=True)
        if location.copy in ("", name, entry.node)
    )
    newest = max(copies, key=lambda entry: entry.taken_at).run
    if (chosen := min(matching, key=lambda entry: entry.run != newest, default=None)) is None:
        raise NotFound(
            f"this backup of volume {location.repository} has no copy {location.copy[:80]!r},"
            f" only {first_names(names, 10)}"
        )
    others = (name for entry, name in zip(copies, names, strict=True) if entry is not chosen)
    return chosen, BackupOrigin(
        backup=chosen.run,
        volume=chosen.repository,
        node=chosen.node,
        snapshot=chosen.snapshot,
        taken_at=chosen.taken_at,
        method=chosen.method,
        doubt=chosen.doubt,
        other_copies=() if location.copy else tuple(others),
    )


def path_in_backup(location: Location, chosen: Saved) -> str:
    """Return the path in a backup. A dump's mount point stands for the whole backup."""
    if chosen.method == DUMP and location.is_mounted and location.path != "/":
        return f"/{OTHER_FILES_FOLDER}{location.path}"
    return location.path
