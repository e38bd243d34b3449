"""The record of a container on disk, from which a restarted agent restores the container.

Each container has a file `container.json`. Each change appends a line, and the last complete
line counts: a start changes the record three times, and on some file systems a new file per
change took longer than all the agent's other work. A spare copy gets the same lines.

Records hold no cluster secrets: those are mounted files.
`container` writes records, and `damaged_records` reads them.
"""

import contextlib
import errno
import os
from datetime import datetime
from enum import StrEnum
from io import FileIO
from pathlib import Path
from typing import Literal

import msgspec
from msgspec import field

from agent.network.desired_state import (
    BRIDGE,
    Attachment,
    Endpoint,
    Interface,
    NetworkName,
    PortBinding,
)
from shoal.common.linux.checked_reads import delete_damaged, spare_of
from shoal.common.linux.synced_files import replace_file
from shoal.model.container import (
    EndpointSettings,
    EngineJSON,
    NetworkingConfig,
)
from shoal.model.nodes import state_records
from shoal.model.nodes.container_record import BaseRecord, current_line
from shoal.model.nodes.plugins import is_volume_plugin
from shoal.model.volumes.container_data import LeftBecause

Status = Literal["created", "running", "paused", "restarting", "removing", "exited", "dead"]

NetworkKind = NetworkName | Literal["host", "container", "joined"]

FILE_NAME = state_records.CONTAINER
_MAX_FILE_SIZE = 1 << 17  # bytes after which a new file is started


class MountPoint(EngineJSON, frozen=True, kw_only=True):
    """A container's mount as the API shows it, plus the internal `image` and `subpath`.

    Attributes:
        image: id of the mounted image.
        subpath: the path inside the volume or image that is mounted.
    """

    type: str
    name: str = ""
    source: str = ""
    destination: str
    driver: str = ""
    mode: str = field(default_factory=str)
    rw: bool = field(name="RW", default_factory=lambda: True)
    propagation: str = field(default_factory=str)
    image: str = ""
    subpath: str = ""

    @property
    def is_of_plugin(self) -> bool:
        """Whether it is a plugin's volume: only child processes may touch its source."""
        return is_volume_plugin(self.driver)

    @property
    def title(self) -> str:
        """The mount's description for error messages."""
        owner = f" of plugin {self.driver}" if self.is_of_plugin else ""
        return f"volume {self.name}{owner}" if self.type == "volume" else self.source


class JoinedNetwork(msgspec.Struct, frozen=True, kw_only=True):
    """A network that a standalone container is on, or will join when it starts.

    Attributes:
        network: `bridge`, or the id of a user-defined or cluster network. Empty if no network
            had this name when the container was created; it is resolved again at start.
        settings: endpoint settings as requested.
        task: on a cluster network, id of the task that represents the container.
        internal: whether it is an internal cluster network, without external access.
    """

    network: str
    name: str
    settings: EndpointSettings = EndpointSettings()
    task: str = ""
    in_cluster: bool = False
    internal: bool = False


class Link(msgspec.Struct, frozen=True, kw_only=True):
    """A link (`--link`) to another container on `bridge`.

    Attributes:
        container: id of the other container.
        name: the other container's name when the link was created.
    """

    container: str
    name: str
    alias: str


class TmpfsMount(msgspec.Struct, frozen=True, kw_only=True):
    """A tmpfs mount of a container."""

    destination: str
    options: tuple[str, ...] = ()


class Stop(msgspec.Struct, frozen=True, kw_only=True):
    """A stop signal that was sent, and the grace period that began with it.

    Attributes:
        signalled_at: by `monotonic()`, which all processes of a boot share. A container does
            not outlive its boot, and setting the clock must not change its period.
        seconds: -1 for no limit.
    """

    signalled_at: float
    seconds: int

    @property
    def has_limit(self) -> bool:
        return self.seconds >= 0


class State(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a container. `exit_code` is that of the last run."""

    status: Status = "created"
    pid: int = 0
    exit_code: int = 0
    error: str = ""
    oom_killed: bool = False
    survived_oom: bool = False  # as in `Exit`
    started_at: datetime | None = None
    finished_at: datetime | None = None
    stop: Stop | None = None  # of the present run

    @property
    def running(self) -> bool:
        """Whether the container has a process: it is running or paused."""
        return self.status in ("running", "paused")

    @property
    def run_seconds(self) -> float:
        """How long the last run has lasted; 0 unless it has ended."""
        if self.running or self.started_at is None or self.finished_at is None:
            return 0.0
        return max((self.finished_at - self.started_at).total_seconds(), 0.0)


class Attempt(StrEnum):
    """How far a task's first start has come. `agent.engine.tasks.task_files` has the order."""

    NONE = ""
    FILES = "files"
    WITHOUT_PID_FILES = "without-pid-files"
    TRIAL = "trial"
    FILES_AGAIN = "files-again"


class LiveCopy(msgspec.Struct, frozen=True, kw_only=True):
    """When a layer was copied from a running container, in the file system's nanoseconds."""

    container: str
    began: int
    ended: int


class FirstStart(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """When the first run on a layer began and became ready, in the file system's nanoseconds.

    Attributes:
        mapped: the names of the files that it could then write to without changing their times.
        copied: when the layer was last copied, which gave each file a new ctime.
    """

    began: int
    ready: int
    mapped: tuple[str, ...] = ()
    copied: int = 0


class LayerHistory(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The part of a container's record that describes its writable layer.

    It moves with the layer to later tasks of the slot, and tells a program that fails because
    of old files from one that fails in any container.

    Attributes:
        source: the ID of the container that the layer was taken or copied from.
        is_gone: the layer has moved to a later container.
        ready_at: when a task with this layer first became ready.
        last_ready_at: when the latest such task did.
        first_start: set only if nothing but the program has written to the layer until then.
        has_served: such a task has passed a health check, or has opened its routed ports.
        longest_run: in seconds, without the container's last run.
        failed_after: the seconds of the last run, if it was an unusually short one.
        copy: set until the changes that the source made after the copy have been looked at.
        left: the paths of files in this layer that the task's successor lacks.
    """

    source: str = ""
    attempt: Attempt = Attempt.NONE
    is_gone: bool = False
    ready_at: datetime | None = None
    last_ready_at: datetime | None = None
    first_start: FirstStart | None = None
    has_served: bool = False
    longest_run: float = 0.0
    failed_after: float = 0.0
    copy: LiveCopy | None = None
    left: tuple[str, ...] = ()
    left_because: LeftBecause | None = None

    @property
    def known_start(self) -> FirstStart | None:
        """`first_start`, with the time of a copy that it does not have yet."""
        if self.first_start is None or self.copy is None:
            return self.first_start
        return msgspec.structs.replace(self.first_start, copied=self.copy.ended)

    @property
    def is_copy(self) -> bool:
        """Whether the source has kept the original."""
        return self.copy is not None and self.copy.container == self.source


class Record(BaseRecord, frozen=True, kw_only=True):
    """The persistent state of a container.

    Attributes:
        owner: id of the task that it belongs to; empty for a standalone container.
        stopped_by_hand: a user stopped or killed it, so its restart policy does not start it.
        populate: destinations of new volumes into which the image's content is to be copied.
        files: mounted secrets and configs of a task, which the API does not list as mounts.
        network: its network mode: its task's networks (`mesh`), `bridge` alone, the namespace
            of the host or another container, or the networks in `joined`.
        joined: user-requested networks, in interface order. A task's container can have some in
            addition to its service's.
        attachments: a task's networks, in interface order.
        links: links to containers on `bridge`.
        files_of: id of the container whose hosts, hostname and resolv.conf it uses, as of its
            last start; empty if it has its own.
        remote_sources: sources of binds and local volumes that are in or above a mount that
            may hang, as of its last start. Only child processes may touch them.
        apparmor_profile: its AppArmor profile as of its last start; empty without AppArmor.
        last_addresses: the IP addresses that it had on each network, by the network's id.
        last_ports: the host ports that a task's container had, for a local restart.
        has_dockerenv: it has the layer with `/.dockerenv` and `/etc/mtab`.
        data_paths: where a task of an app has databases or uploads in its writable layer.
        limits_ipv4_ports: a port that names the address 0.0.0.0 is not open on IPv6.
    """

    networking: NetworkingConfig = NetworkingConfig()
    command: tuple[str, ...] = ()
    mounts: tuple[MountPoint, ...] = ()
    tmpfs: tuple[TmpfsMount, ...] = ()
    files: tuple[MountPoint, ...] = ()
    state: State = State()
    restart_count: int = 0
    stopped_by_hand: bool = False
    populate: tuple[str, ...] = ()
    network: NetworkKind = "bridge"
    joined: tuple[JoinedNetwork, ...] = ()
    attachments: tuple[Attachment, ...] = ()
    links: tuple[Link, ...] = ()
    endpoint: Endpoint | None = None
    owner: str = ""
    files_of: str = ""
    remote_sources: tuple[str, ...] = ()
    apparmor_profile: str = ""
    last_addresses: dict[str, tuple[str, ...]] = field(default_factory=dict)
    last_ports: tuple[PortBinding, ...] = ()
    has_dockerenv: bool = False
    data_paths: tuple[str, ...] = ()
    layer: LayerHistory = LayerHistory()
    # COMPAT(stored 0.7): False for a container of that release, whose clients may use IPv6.
    limits_ipv4_ports: bool = False

    @property
    def addresses_by_network(self) -> dict[str, tuple[str, ...]]:
        """The container's current or last IP addresses on each network."""
        interfaces = self.endpoint.interfaces if self.endpoint is not None else ()
        return self.last_addresses | {
            interface.network: interface.addresses for interface in interfaces
        }

    @property
    def ran_out_of_memory(self) -> bool:
        """Whether the last run ended soon after an OOM kill, also one of a child process."""
        return self.state.oom_killed and not (self.state.survived_oom or self.stopped_by_hand)

    @property
    def plugin_mounts(self) -> tuple[MountPoint, ...]:
        return tuple(mount for mount in self.mounts if mount.is_of_plugin)

    @property
    def remote_mounts(self) -> tuple[str, ...]:
        """Descriptions of the container's mounts that may hang."""
        return tuple(mount.title for mount in self.mounts if self.is_remote(mount))

    def is_remote(self, mount: MountPoint) -> bool:
        return mount.is_of_plugin or mount.source in self.remote_sources

    @property
    def joins(self) -> bool:
        """Whether the container is on user-requested networks."""
        return self.network in ("bridge", "joined") or bool(self.joined)

    @property
    def networks(self) -> tuple[JoinedNetwork, ...]:
        """The user-requested networks, whether or not the container is running."""
        if self.network == "bridge":
            return (JoinedNetwork(network=BRIDGE, name=BRIDGE),)
        return self.joined


def save(directory: Path, record: Record) -> None:
    """Write the record to disk. Readers see either the previous record or this one."""
    write(directory / FILE_NAME, encode(record))


def encode(record: Record) -> bytes:
    """Return the line to append for a record."""
    # The leading newline terminates any incomplete previous line.
    return b"\n" + msgspec.json.encode(record) + b"\n"


def write(name: Path, line: bytes) -> None:
    """Write a line to a record file, and to its spare copy if the disk has room."""
    _write(name, line)
    try:
        _write(spare_of(name), line)
    except OSError:
        with contextlib.suppress(OSError):
            delete_damaged(spare_of(name))  # an outdated spare is worse than none


def replace_spare(name: Path, content: bytes) -> None:
    """Give a record file a new spare copy, if the disk has room."""
    with contextlib.suppress(OSError):
        delete_damaged(spare_of(name))
        replace_file(spare_of(name), content, sync="none")


def _write(name: Path, line: bytes) -> None:
    """Append a line to a file, or atomically start a new one if it is missing or too large."""
    with (
        contextlib.suppress(FileNotFoundError),
        open(name, "ab", buffering=0, opener=_open_existing) as file,
    ):
        size = file.tell()
        if size <= _MAX_FILE_SIZE:
            _append(file, size, line)
            return
    replace_file(name, line, sync="none")


def _open_existing(path: str, flags: int) -> int:
    return os.open(path, flags & ~os.O_CREAT)


def _append(file: FileIO, size: int, data: bytes) -> None:
    """Write all of the data, or nothing if the disk is full."""
    if (written := file.write(data)) != len(data):
        file.truncate(size)
        raise OSError(errno.ENOSPC, f"only {written} of {len(data)} bytes could be written")


def read(data: bytes) -> Record:
    """Parse a record file."""
    # COMPAT(stored 0.1): In old records the endpoint itself is the only interface; it is
    # converted, so that the container survives an upgrade.
    text = current_line(data)
    record = msgspec.json.decode(text, type=Record)
    if record.endpoint is None or record.endpoint.interfaces:
        return record
    old = msgspec.json.decode(text, type=_OldRecord).endpoint
    if not old.address:
        return record
    interface = Interface(
        network=old.network,
        addresses=(f"{old.address}/{old.prefix_length}",),
        gateways=(old.gateway,) if old.gateway else (),
        mac=old.mac,
    )
    endpoint = msgspec.structs.replace(record.endpoint, interfaces=(interface,))
    return msgspec.structs.replace(record, endpoint=endpoint)


class _OldEndpoint(msgspec.Struct, frozen=True, kw_only=True):
    network: str = "none"
    address: str = ""
    prefix_length: int = 0
    gateway: str = ""
    mac: str = ""


class _OldRecord(msgspec.Struct, frozen=True, kw_only=True):
    endpoint: _OldEndpoint
