"""Find and kill the processes of a host.

A process belongs to a host if it is in one of the host's cgroups or network namespaces, or
descends from such a process. Process names are ignored. Called by `lifecycle`.
"""

import os
import signal
import time
from collections.abc import Callable, Collection, Iterable
from pathlib import Path

import msgspec

from shoal.cli.sandbox import cgroups, network
from shoal.cli.sandbox.plan import HostPlan
from shoal.common.clock import monotonic
from shoal.common.linux.mountinfo import mounts
from shoal.common.linux.process_files import PARENT, STATE, stat_fields
from shoal.model.errors import Internal

DAEMONS = ("host", "agent", "manager", "etcd")


def is_alive(pid: int) -> bool:
    """Whether any thread of the process still runs."""
    state = _state(pid)
    return state not in ("", "Z", "X") or (state == "Z" and _threads(pid) > 1)


def daemons(host: HostPlan) -> dict[str, int]:
    """Return the PIDs of the host's running daemons by name, from `pids.json`.

    A PID is valid only while it is in the host's cgroups, because PIDs are reused.
    """
    try:
        written = msgspec.json.decode((host.run / "pids.json").read_bytes())
    except FileNotFoundError, msgspec.DecodeError:
        return {}
    ours = cgroups.members(host.cgroup) | cgroups.members(host.container_cgroup)
    known = written if isinstance(written, dict) else {}
    return {
        name: known[name]
        for name in DAEMONS
        if isinstance(known.get(name), int) and known[name] in ours and is_alive(known[name])
    }


def supervisor(host: HostPlan) -> int | None:
    """Return the PID of `shoal host` from host.pid, which exists before pids.json."""
    try:
        pid = int((host.directory / "host.pid").read_text())
    except FileNotFoundError, ValueError:
        return None
    ours = cgroups.members(host.cgroup) | cgroups.members(host.container_cgroup)
    return pid if pid in ours and is_alive(pid) else None


def processes_of(host: HostPlan) -> set[int]:
    """Return all processes of the host, including containers and their monitors (conmon)."""
    found = cgroups.members(host.cgroup) | cgroups.members(host.container_cgroup)
    namespaces = {_inode(path) for path in network_namespaces(host)} - {0}
    parents: dict[int, int] = {}
    for pid in _all_pids():
        parents[pid] = _parent(pid)
        if namespaces and _inode(Path(f"/proc/{pid}/ns/net")) in namespaces:
            found.add(pid)
    found |= _descendants(found, parents)
    return {pid for pid in found if is_alive(pid)} - {os.getpid()}


def network_namespaces(host: HostPlan) -> list[Path]:
    """Return the network namespaces of the host and of its containers."""
    paths = [network.NETNS_DIRECTORY / host.netns, *container_namespaces(host)]
    # Filter by file system type, without accessing them: a plugin's mount may hang.
    bound = (mount.mount_point for mount in mounts() if mount.filesystem == "nsfs")
    return paths + [path for path in bound if path.is_relative_to(host.directory)]


def container_namespaces(host: HostPlan) -> list[Path]:
    """Return the network namespaces of the host's containers, matched by name."""
    directory = network.NETNS_DIRECTORY
    if not directory.is_dir():
        return []
    prefixes = tuple(
        f"{lead}{host.instance}{rest}" for lead in ("", "shoal-") for rest in ("-", ".", "_")
    )
    return [entry for entry in directory.iterdir() if entry.name.startswith(prefixes)]


def kill_at_once(pids: Collection[int]) -> None:
    """Kill processes so that none can react to the death of another, as in a power cut."""
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for pid in pids:
            send_signal(pid, number)


def kill_until_none(find: Callable[[], Iterable[int]], what: str, seconds: float = 15) -> None:
    """Kill the processes that `find` returns until there are none left.

    Fails if their number has not decreased for `seconds`: killing hundreds may take longer in
    total.
    """
    fewest, deadline = None, 0.0
    while found := set(find()):
        if fewest is None or len(found) < fewest:
            fewest, deadline = len(found), monotonic() + seconds
        for pid in found:
            send_signal(pid, signal.SIGKILL)
        if monotonic() > deadline:
            raise Internal(f"processes of {what} do not exit: {sorted(found)}")
        wait_until_ended(found, 0.2)


def send_signal(pid: int, number: signal.Signals) -> None:
    """Send a signal, ignoring a process that has already exited."""
    try:
        os.kill(pid, number)
    except ProcessLookupError:
        return


def wait_until_ended(pids: Iterable[int], seconds: float) -> bool:
    """Wait for all processes to exit. Return False on timeout."""
    deadline = monotonic() + seconds
    left = set(pids)
    while left := {pid for pid in left if is_alive(pid)}:
        if monotonic() > deadline:
            return False
        time.sleep(0.005)
    return True


def _descendants(roots: set[int], parents: dict[int, int]) -> set[int]:
    children: dict[int, list[int]] = {}
    for pid, parent in parents.items():
        children.setdefault(parent, []).append(pid)
    found: set[int] = set()
    waiting = list(roots)
    while waiting:
        for child in children.get(waiting.pop(), []):
            if child not in found:
                found.add(child)
                waiting.append(child)
    return found


def _all_pids() -> list[int]:
    return [int(name) for name in os.listdir("/proc") if name.isdigit()]


def _state(pid: int) -> str:
    fields = stat_fields(pid)
    return fields[STATE] if fields else ""


def _threads(pid: int) -> int:
    try:
        return len(os.listdir(f"/proc/{pid}/task"))
    except OSError:
        return 0


def _parent(pid: int) -> int:
    fields = stat_fields(pid)
    return int(fields[PARENT]) if fields else 0


def _inode(path: Path) -> int:
    try:
        return path.stat().st_ino
    except OSError:
        return 0
