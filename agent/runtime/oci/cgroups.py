"""Finds, reads and removes the cgroups of containers, on cgroup v1, hybrid and v2 hosts.

The OCI runtime program creates the cgroups and writes the limits. This module locates them,
reads their statistics, moves conmon into its own, and removes what is left. On a hybrid host
the v1 hierarchies have the controllers; `unified` is only used to group processes. Called by
`agent.runtime.oci.runtime` and the engine.
"""

import contextlib
import os
import signal
import time
from collections.abc import Iterable, Mapping
from enum import StrEnum
from pathlib import Path

import msgspec

from agent.runtime.runtime import BlockIOUsage, Stats
from shoal.common.clock import Clock
from shoal.common.linux.cgroup_files import read_control, read_counters
from shoal.common.linux.listings import matching
from shoal.common.linux.mountinfo import mounts

ROOT = Path("/sys/fs/cgroup")
_UNLIMITED = 1 << 62
_CHECKS, _CHECK_SECONDS = 100, 0.02  # polling: there is no event for the last process exiting
_TICK = 1_000_000_000 // os.sysconf("SC_CLK_TCK")
_LIMITS = {
    "memory": ("memory", "memory_swap", "memory_reservation"),
    "pids": ("pids_limit",),
}
"""The fields of `HostConfig` that are dropped if a controller is missing."""


class Mode(StrEnum):
    """Which cgroup versions the host uses."""

    V1 = "v1"
    HYBRID = "hybrid"
    V2 = "v2"


class Hierarchies(msgspec.Struct, frozen=True, kw_only=True):
    """The cgroup mount points by controller; the key `unified` is the cgroup v2 mount."""

    mode: Mode
    mounts: Mapping[str, Path]

    def directories(self, path: str) -> tuple[Path, ...]:
        """Return a cgroup's directory in each hierarchy, whether it exists or not."""
        relative = path.lstrip("/")
        return tuple(mount / relative for mount in dict.fromkeys(self.mounts.values()))

    def directory(self, controller: str, path: str) -> Path:
        """Return the directory with a controller's files for a cgroup."""
        return Path(self.prefix(controller, path))

    def prefix(self, controller: str, path: str) -> str:
        """Return `directory` with a final slash. Joining a `Path` costs more than the read."""
        mount = self.mounts.get(controller) or self.mounts.get("unified") or ROOT
        return f"{mount}/{path.lstrip('/')}/"

    @property
    def v2(self) -> bool:
        """Whether the host uses cgroup v2 only."""
        return self.mode is Mode.V2


def detect() -> Hierarchies:
    """Find the cgroup hierarchies in this process's mounts."""
    mount_points: dict[str, Path] = {}
    for mount in mounts():
        if mount.filesystem == "cgroup2":
            mount_points.setdefault("unified", mount.mount_point)
        elif mount.filesystem == "cgroup":
            for option in mount.options.split(","):
                if option not in {"rw", "ro", "xattr", "clone_children"}:
                    mount_points.setdefault(option.removeprefix("name="), mount.mount_point)
    for key in [key for key in mount_points if key.startswith(("release_agent", "noprefix"))]:
        del mount_points[key]
    mode = Mode.HYBRID if "unified" in mount_points else Mode.V1
    if not mount_points.keys() - {"unified"}:
        mode = Mode.V2
    return Hierarchies(mode=mode, mounts=mount_points)


def unsupported_limits(cgroups: Hierarchies) -> frozenset[str]:
    """Return the limits that this kernel does not support, as field names of `HostConfig`."""
    listed = cgroups.directory("unified", "/") / "cgroup.controllers"
    controllers = read_control(listed).split() if cgroups.v2 else cgroups.mounts
    without_controller = frozenset(
        field for name, fields in _LIMITS.items() if name not in controllers for field in fields
    )
    if cgroups.v2:
        return without_controller | {"memory_swappiness", "oom_kill_disable"}
    files = {
        "memory_swap": ("memory", "memory.memsw.limit_in_bytes"),
        "memory_swappiness": ("memory", "memory.swappiness"),
        "memory_reservation": ("memory", "memory.soft_limit_in_bytes"),
        "oom_kill_disable": ("memory", "memory.oom_control"),
        "blkio_weight": ("blkio", "blkio*.weight"),
        "blkio_weight_device": ("blkio", "blkio*.weight_device"),
    }
    return without_controller | frozenset(
        field
        for field, (controller, name) in files.items()
        if not any(matching(cgroups.directory(controller, "/"), name))
    )


class OpenCgroup:
    """Creates a cgroup if missing, and keeps it open for moving processes into it.

    Hierarchies in which a process cannot join the cgroup (such as a cpuset without CPUs) are
    skipped.
    """

    def __init__(self, cgroups: Hierarchies, path: str) -> None:
        self._files: list[int] = []
        for directory in cgroups.directories(path):
            if not directory.exists():
                directory.mkdir(parents=True, exist_ok=True)
                _inherit_cpuset(directory)
            with contextlib.suppress(OSError):
                self._files.append(
                    os.open(directory / "cgroup.procs", os.O_WRONLY | os.O_CLOEXEC)
                )

    def add(self, pid: int) -> None:
        """Move a process into the cgroup. May block for 5 ms: keep it off the event loop."""
        for file in self._files:
            with contextlib.suppress(OSError):
                os.write(file, str(pid).encode())

    def close(self) -> None:
        for file in self._files:
            os.close(file)
        self._files.clear()


def _inherit_cpuset(directory: Path) -> None:
    """Copy the parent's CPUs to a new v1 cpuset; no process can join it while it has none."""
    for name in ("cpuset.cpus", "cpuset.mems"):
        file = directory / name
        for child in (directory.parent / name, file):
            if child.exists() and not child.read_text().strip() and child.parent != ROOT:
                above = child.parent.parent / name
                if above.exists() and above.read_text().strip():
                    child.write_text(above.read_text())


def processes(cgroups: Hierarchies, path: str) -> tuple[int, ...]:
    """Return the pids in a cgroup and its children, in ascending order."""
    directory = cgroups.directory("pids" if not cgroups.v2 else "unified", path)
    found: set[int] = set()
    for child, _, _ in os.walk(directory):
        with contextlib.suppress(OSError):
            found.update(int(pid) for pid in (Path(child) / "cgroup.procs").read_text().split())
    return tuple(sorted(found))


def kill_all(cgroups: Hierarchies, path: str) -> None:
    """Kill every process of a cgroup."""
    for pid in processes(cgroups, path):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)


def remove(cgroups: Hierarchies, path: str) -> bool:
    """Remove a cgroup and its children; return False if processes are left in it."""
    removed = True
    for directory in cgroups.directories(path):
        try:
            directory.rmdir()  # succeeds if there are no children, the usual case
        except FileNotFoundError:
            continue
        except OSError:
            for child, _, _ in os.walk(directory, topdown=False):
                with contextlib.suppress(OSError):
                    Path(child).rmdir()
            removed = removed and not directory.exists()
    return removed


def kill_and_remove(cgroups: Hierarchies, path: str) -> bool:
    """Kill all processes of a cgroup and remove it; return False after 2 seconds. Blocking."""
    for _ in range(_CHECKS):
        kill_all(cgroups, path)
        resume(cgroups, path)
        if remove(cgroups, path):
            return True
        time.sleep(_CHECK_SECONDS)
    return False


def is_paused(cgroups: Hierarchies, path: str) -> bool:
    """Whether the cgroup's processes are paused, or will be as soon as they are scheduled."""
    if cgroups.v2:
        return read_control(cgroups.directory("unified", path) / "cgroup.freeze").strip() == "1"
    state = read_control(cgroups.directory("freezer", path) / "freezer.state").strip()
    return state in ("FREEZING", "FROZEN")


def resume(cgroups: Hierarchies, path: str) -> None:
    """Resume the cgroup's processes if they are paused."""
    if not is_paused(cgroups, path):
        return
    controller, name, value = ("freezer", "freezer.state", "THAWED")
    if cgroups.v2:
        controller, name, value = ("unified", "cgroup.freeze", "0")
    with contextlib.suppress(FileNotFoundError):  # the container has just exited
        (cgroups.directory(controller, path) / name).write_text(value)


def oom_kills(cgroups: Hierarchies, path: str) -> int:
    """Return how many processes of the cgroup the OOM killer has killed; 0 if unknown."""
    name = "memory.events" if cgroups.v2 else "memory.oom_control"
    return read_counters(cgroups.prefix("memory", path) + name).get("oom_kill", 0)


def read_stats(cgroups: Hierarchies, path: str, clock: Clock) -> Stats:
    """Read all counters of a cgroup; those of missing controllers are 0."""
    return (_stats_v2 if cgroups.v2 else _stats_v1)(cgroups, path, clock)


def _stats_v1(cgroups: Hierarchies, path: str, clock: Clock) -> Stats:
    cpu = read_counters(cgroups.prefix("cpu", path) + "cpu.stat")
    accounting = cgroups.prefix("cpuacct", path)
    times = read_counters(accounting + "cpuacct.stat")
    memory = cgroups.prefix("memory", path)
    pids = cgroups.prefix("pids", path)
    blocks = cgroups.prefix("blkio", path)
    limit_hits = _number(memory + "memory.failcnt")
    return Stats(
        read_at=clock.now(),
        cpu_total=_number(accounting + "cpuacct.usage"),
        cpu_each=tuple(map(int, read_control(accounting + "cpuacct.usage_percpu").split())),
        cpu_user=times.get("user", 0) * _TICK,
        cpu_system=times.get("system", 0) * _TICK,
        cpu_periods=cpu.get("nr_periods", 0),
        cpu_throttled_periods=cpu.get("nr_throttled", 0),
        cpu_throttled_time=cpu.get("throttled_time", 0),
        memory_usage=_number(memory + "memory.usage_in_bytes"),
        memory_max_usage=_number(memory + "memory.max_usage_in_bytes"),
        memory_limit=_number(memory + "memory.limit_in_bytes"),
        memory_limit_hits=limit_hits,
        memory_failures=limit_hits,
        oom_kills=oom_kills(cgroups, path),
        memory_stat=read_counters(memory + "memory.stat"),
        pids=_number(pids + "pids.current"),
        pids_limit=_number(pids + "pids.max"),
        blocks=_blocks_v1(blocks),
    )


def _stats_v2(cgroups: Hierarchies, path: str, clock: Clock) -> Stats:
    directory = cgroups.prefix("unified", path)
    cpu = read_counters(directory + "cpu.stat")
    events = read_counters(directory + "memory.events")
    return Stats(
        read_at=clock.now(),
        cpu_total=cpu.get("usage_usec", 0) * 1000,
        cpu_user=cpu.get("user_usec", 0) * 1000,
        cpu_system=cpu.get("system_usec", 0) * 1000,
        cpu_periods=cpu.get("nr_periods", 0),
        cpu_throttled_periods=cpu.get("nr_throttled", 0),
        cpu_throttled_time=cpu.get("throttled_usec", 0) * 1000,
        memory_usage=_number(directory + "memory.current"),
        memory_max_usage=_number(directory + "memory.peak"),
        memory_limit=_number(directory + "memory.max"),
        memory_limit_hits=events.get("max", 0),
        memory_failures=events.get("oom", 0),
        oom_kills=events.get("oom_kill", 0),
        memory_stat=read_counters(directory + "memory.stat"),
        pids=_number(directory + "pids.current"),
        pids_limit=_number(directory + "pids.max"),
        blocks=tuple(_blocks_v2(read_control(directory + "io.stat"))),
    )


def _blocks_v1(directory: str) -> tuple[BlockIOUsage, ...]:
    served = _by_device(read_control(directory + "blkio.throttle.io_service_bytes_recursive"))
    operations = _by_device(read_control(directory + "blkio.throttle.io_serviced_recursive"))
    return tuple(
        BlockIOUsage(
            major=major, minor=minor, op=op, bytes=count, operations=operations.get(key, 0)
        )
        for key, count in served.items()
        for major, minor, op in [key]
    )


def _by_device(text: str) -> dict[tuple[int, int, str], int]:
    found: dict[tuple[int, int, str], int] = {}
    for line in text.splitlines():
        words = line.split()
        if len(words) == 3 and ":" in words[0]:
            major, minor = words[0].split(":")
            found[int(major), int(minor), words[1].lower()] = int(words[2])
    return found


def _blocks_v2(text: str) -> Iterable[BlockIOUsage]:
    for line in text.splitlines():
        device, _, rest = line.partition(" ")
        major, _, minor = device.partition(":")
        values = dict(word.split("=", 1) for word in rest.split() if "=" in word)
        for op, size, operations in (("read", "rbytes", "rios"), ("write", "wbytes", "wios")):
            yield BlockIOUsage(
                major=int(major),
                minor=int(minor),
                op=op,
                bytes=int(values.get(size, 0)),
                operations=int(values.get(operations, 0)),
            )


def _number(file: str) -> int:
    text = read_control(file).strip()
    number = int(text) if text.isdigit() else 0
    return number if number < _UNLIMITED else 0
