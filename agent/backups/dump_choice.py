"""Decides whether a volume is backed up as a dump, and by which container. Pure."""

import posixpath
import re
from collections.abc import Iterator, Mapping, Sequence

import msgspec

from agent.backups.databases.detection import DATABASES, DataDirectory
from agent.engine.records import MountPoint
from shoal.model.backups.volume_jobs import DumpSource
from shoal.model.errors import FailedPrecondition
from shoal.model.shoal_labels import DUMP_COMMAND, DUMP_PATH
from shoal.model.volumes.snapshot_content import DumpFormat

_REDIS_DIRECTORY = "/data"
_COPIED_UP_TO_0_5 = re.compile(r"(^|/)(alpine-mariadb|mariadb-aria)([:@]|$)")


class VolumeUser(msgspec.Struct, frozen=True, kw_only=True):
    """A running container that writes to the volume.

    Attributes:
        source: None unless it is a task that may dump the volume.
        programs: the names of its processes.
        served: the databases whose data directories it has open.
        volumes: its writable volumes, with the databases in each.
        anonymous: the names of the anonymous ones.
    """

    id: str
    image: str
    env: Mapping[str, str]
    source: DumpSource | None
    programs: frozenset[str]
    served: frozenset[DumpFormat] = frozenset()
    volumes: Sequence[tuple[MountPoint, Sequence[DataDirectory]]]
    anonymous: frozenset[str] = frozenset()

    def serves(self, kind: DumpFormat) -> bool:
        return kind in self.served or self.has_usual_server(kind)

    def has_usual_server(self, kind: DumpFormat) -> bool:
        return not self.programs.isdisjoint(DATABASES[kind].servers)


class Dump(msgspec.Struct, frozen=True):
    """A volume's dump. The data is at `path` in the volume, `directory` in the container.

    Attributes:
        is_optional: if this dump fails, the saved files are a doubted backup and not a failed
            one.
    """

    container: str
    source: DumpSource
    format: DumpFormat
    directory: str
    path: str = ""
    # COMPAT(stored 0.5): Releases up to 0.5 do not know the server's process or image, and save
    # its files.
    is_optional: bool = False


def choose_dump(
    volume: str, users: Sequence[VolumeUser], *, has_snapshots: bool = False
) -> Dump | None:
    """Return the dump to save instead of the files. A label wins over a default.

    A volume with snapshots is dumped by default only if one would lack some of the data.
    """
    dumps = [
        dump
        for user in users
        if user.source is not None and not user.source.settings.is_off
        for dump in _dumps(volume, user, user.source)
        if not has_snapshots or user.source.settings.format or _has_data_elsewhere(user, dump)
    ]
    by_id = {user.id: user for user in users}

    def rank(dump: Dump) -> tuple[bool, bool, str]:
        is_idle = dump.is_optional and not by_id[dump.container].serves(dump.format)
        return is_idle, dump.source.settings.format is None, dump.container

    return min(dumps, key=rank, default=None)


def _has_data_elsewhere(user: VolumeUser, dump: Dump) -> bool:
    """Whether a database keeps data in memory, or may keep its log in another volume."""
    named = {mount.name for mount, _ in user.volumes}.difference(user.anonymous)
    return dump.format is DumpFormat.REDIS or len(named) > 1


def _dumps(volume: str, user: VolumeUser, source: DumpSource) -> Iterator[Dump]:
    settings = source.settings
    if settings.format is DumpFormat.CUSTOM:
        if (mount := _labelled_mount(user, source)).name == volume:
            yield Dump(user.id, source, DumpFormat.CUSTOM, mount.destination)
        return
    for mount, directories in user.volumes:
        if mount.name != volume or settings.path not in ("", mount.destination):
            continue
        for found in directories:
            is_known = DATABASES[found.format].is_its_image(user.image, user.env)
            is_default = is_known and user.serves(found.format)
            is_wanted = (
                is_default if settings.format is None else settings.format is found.format
            )
            path = _path_in_container(mount, found)
            if found.format is DumpFormat.REDIS and path != (settings.path or _REDIS_DIRECTORY):
                continue  # any empty volume looks like that of Redis
            if is_wanted and found.is_alone and path:
                was_copied = _COPIED_UP_TO_0_5.search(user.image) is not None
                is_optional = was_copied or not user.has_usual_server(found.format)
                yield Dump(user.id, source, found.format, path, found.path, is_optional)


def _path_in_container(mount: MountPoint, found: DataDirectory) -> str:
    """Return where the container sees a database; empty if it mounts another subpath."""
    relative = posixpath.relpath(f"/{found.path}", f"/{mount.subpath}")
    is_outside = relative.partition("/")[0] == ".."
    return "" if is_outside else posixpath.normpath(f"{mount.destination}/{relative}")


def _labelled_mount(user: VolumeUser, source: DumpSource) -> MountPoint:
    """Return the volume that a user's dump command stands for."""
    mounts = [mount for mount, _ in user.volumes]
    if path := source.settings.path:
        chosen = [mount for mount in mounts if mount.destination == path]
    elif len(mounts) == 1:
        chosen = mounts
    else:
        chosen = [mount for mount, found in user.volumes if any(map(_has_own_files, found))]
    if len(chosen) != 1:
        raise FailedPrecondition(
            f"it is unclear which volume the dump of service {source.service} stands for: set"
            f" its label {DUMP_PATH} to one of {', '.join(m.destination for m in mounts)}"
        )
    if chosen[0].subpath:
        raise FailedPrecondition(
            f"service {source.service} mounts only a part of volume {chosen[0].name}, so its"
            " dump cannot stand for the volume: give it a volume of its own"
        )
    return chosen[0]


def _has_own_files(found: DataDirectory) -> bool:
    return found.format is not DumpFormat.REDIS


def unmet_labels(users: Sequence[VolumeUser]) -> Iterator[str]:
    """Yield a warning for each label that asks for a dump which none of the volumes gets."""
    for user in users:
        if (source := user.source) is None or (kind := source.settings.format) is None:
            continue
        if kind in DATABASES and not _has_dump(user, source):
            yield (
                f"service {source.service} has the label {DUMP_COMMAND}={kind}, but only files"
                f" were saved: Shoal found no volume in which {DATABASES[kind].name} is the"
                f" only database. Check that label and {DUMP_PATH}"
            )


def _has_dump(user: VolumeUser, source: DumpSource) -> bool:
    return any(next(_dumps(mount.name, user, source), None) for mount, _ in user.volumes)


def live_copy_warning(kind: DumpFormat) -> str:
    return (
        f"the files of a running {DATABASES[kind].name} were copied, and may not be consistent"
    )


def file_copy_warnings(
    directories: Sequence[DataDirectory], users: Sequence[VolumeUser]
) -> Iterator[str]:
    """Yield a warning for each running database whose files are copied, unless by choice."""
    for found in {found.format: found for found in directories if found.has_files}.values():
        servers = [user for user in users if user.serves(found.format)]
        sources = [user.source for user in servers if not _dumps_redis_elsewhere(user, found)]
        if not sources or any(source and source.settings.is_off for source in sources):
            continue
        if not any(sources):
            advice = "only the database of a service is dumped"
        elif found.is_alone:
            advice = f"give its service the label {DUMP_COMMAND}"
        else:
            advice = "it is dumped only if the volume has no other database"
        yield f"{live_copy_warning(found.format)}: {advice}"


def _dumps_redis_elsewhere(user: VolumeUser, found: DataDirectory) -> bool:
    """Whether files of Redis are only copies, since another volume has its dump."""
    if found.format is not DumpFormat.REDIS or (source := user.source) is None:
        return False
    return _has_dump(user, source)


def stopped_databases(
    directories: Sequence[DataDirectory], users: Sequence[VolumeUser]
) -> set[DumpFormat]:
    """Return the databases in a volume that no container serves."""
    kinds = {found.format for found in filter(_has_own_files, directories)}
    return {kind for kind in kinds if not any(user.serves(kind) for user in users)}
