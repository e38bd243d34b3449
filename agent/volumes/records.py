"""A volume's record: its fields, what is valid in them, and its files on this host."""

import re
from collections.abc import Mapping
from datetime import datetime
from pathlib import Path

import msgspec

from shoal.common.linux.checked_reads import DamagedFile, delete_damaged, read_json
from shoal.common.linux.synced_files import replace_file
from shoal.model.access.privileges import is_host_volume
from shoal.model.assignment import OutdatedVolume
from shoal.model.errors import InvalidArgument, NotFound, Unimplemented
from shoal.model.nodes.state_records import OUTDATED, VOLUME
from shoal.model.shoal_labels import KEPT_DATA

_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*")
_OPTIONS = ("type", "o", "device")
ANONYMOUS = "com.docker.volume.anonymous"


class Volume(msgspec.Struct, frozen=True, kw_only=True):
    """A volume; `mountpoint` is its directory on the host."""

    name: str
    created_at: datetime
    mountpoint: str
    labels: Mapping[str, str] = {}
    options: Mapping[str, str] = {}

    @property
    def anonymous(self) -> bool:
        """Whether it was created for one container, without a name from the user."""
        return ANONYMOUS in self.labels

    @property
    def is_disposable(self) -> bool:
        """Whether it is anonymous, and no service of a former cluster has left data in it."""
        return self.anonymous and KEPT_DATA not in self.labels

    @property
    def is_host_mount(self) -> bool:
        """Whether it is an alias for a host directory or device."""
        return is_host_volume("local", self.options)

    def to_wire(self) -> dict[str, object]:
        """Return the volume as Docker's JSON."""
        return {
            "CreatedAt": self.created_at.strftime("%Y-%m-%dT%H:%M:%SZ"),
            "Driver": "local",
            "Labels": dict(self.labels) or None,
            "Mountpoint": self.mountpoint,
            "Name": self.name,
            "Options": dict(self.options) or None,
            "Scope": "local",
        }


class ReplicatedVolume(Volume, frozen=True, kw_only=True):
    """A volume with a copy on this node. Its files may stall: only child processes touch them.

    `mount` is the root of its file system. Without one, `mountpoint` lies below the
    placeholder, where nothing can be read or created.
    """

    mount: Path | None = None


def check_volume(name: str, driver: str, options: Mapping[str, str]) -> None:
    if len(name) > 255 or not _NAME.fullmatch(name):
        name = name[:256]
        raise InvalidArgument(
            f'create {name}: "{name}" includes invalid characters for a local volume name, only'
            ' "[a-zA-Z0-9][a-zA-Z0-9_.-]" are allowed. If you intended to pass a host'
            " directory, use absolute path",
            field="Name",
        )
    if driver not in ("", "local"):
        raise NotFound(f'error looking up volume plugin {driver}: plugin "{driver}" not found')
    for option in options:
        if option == "size":
            raise Unimplemented(f"volume {name}: DriverOpts.size: quotas are not supported")
        if option not in _OPTIONS:
            raise InvalidArgument(
                f'volume {name}: invalid option: "{option}": the local driver has'
                f" {', '.join(_OPTIONS)}",
                field=f"DriverOpts.{option}",
            )
    for option in ("type", "device"):
        is_empty_type = option == "type" and option in options  # a bind needs none
        if options and not (options.get(option) or is_empty_type):
            raise InvalidArgument(
                f'volume {name}: missing required option: "{option}"',
                field=f"DriverOpts.{option}",
            )


def record_file(directory: Path) -> Path:
    return directory / VOLUME


def mark_file(directory: Path) -> Path:
    return directory / OUTDATED


def read_record(directory: Path) -> Volume | None:
    """Return None if there is no record; raises DamagedFile."""
    try:
        volume = read_json(directory / VOLUME, Volume) if directory.is_dir() else None
    except FileNotFoundError:
        return None
    if volume is not None and volume.name != directory.name:
        raise DamagedFile(directory / VOLUME, "it has another volume's name")
    return volume


def write_record(directory: Path, volume: Volume) -> None:
    """Write the record of a new plain volume, which is not an outdated copy."""
    delete_mark(directory)
    rewrite_record(directory, volume)


def rewrite_record(directory: Path, volume: Volume) -> None:
    _replace(directory / VOLUME, volume)


def delete_record(directory: Path) -> None:
    delete_damaged(directory / VOLUME)
    delete_mark(directory)


def write_mark(directory: Path, mark: OutdatedVolume) -> None:
    _replace(directory / OUTDATED, mark)


def delete_mark(directory: Path) -> None:
    delete_damaged(directory / OUTDATED)


def read_mark(directory: Path) -> OutdatedVolume | None:
    """Return None if there is no mark; raises DamagedFile."""
    try:
        return read_json(directory / OUTDATED, OutdatedVolume) if directory.is_dir() else None
    except FileNotFoundError:
        return None


def _replace(file: Path, content: msgspec.Struct) -> None:
    if file.is_dir():
        delete_damaged(file)
    replace_file(file, msgspec.json.encode(content))
