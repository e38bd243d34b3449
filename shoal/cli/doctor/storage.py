"""Check the state directory: owner, free space, and a disk that is fast enough for etcd."""

import asyncio
import os
import shutil
import stat
import tempfile
from collections.abc import Iterable
from pathlib import Path

from shoal.cli.doctor.finding import CheckedHost, Finding, ok, problem, warning
from shoal.cli.doctor.ports import own_pids
from shoal.common.clock import monotonic
from shoal.common.host.host_problems import HostProblems
from shoal.common.host.log_limit import DEFAULT_SIZE, log_limit
from shoal.common.host.programs.etcd_metrics import SOCKET_NAME, read_usage
from shoal.common.linux.disk_space import ADVICE, is_full
from shoal.model.errors import Unavailable
from shoal.model.problems.store_usage import STORE_FULL_ADVICE, StoreUsage, store_warning
from shoal.model.store_health import store_outage

_GIGABYTE = 10**9
MIN_FREE = 1 * _GIGABYTE
LOW_FREE = 5 * _GIGABYTE
SLOW_SYNC = 0.025
"""Half of etcd's heartbeat interval in Shoal. Slower writes may cause leader elections."""
_WRITES = 20


def space(host: CheckedHost) -> Iterable[Finding]:
    """Check free bytes and inodes where the state is, or will be."""
    directory = _existing_parent(Path(host.config.state))
    usage = shutil.disk_usage(directory)
    found = os.statvfs(directory)
    yield judge_space(str(directory), usage.free, usage.total)
    if found.f_files and found.f_favail < found.f_files / 50:
        yield problem(
            f"{directory} has {found.f_favail} of {found.f_files} inodes left",
            "delete unused images with `docker image prune --all`, or stopped containers and"
            " their files with `docker rm`",
        )


def judge_space(directory: str, free: int, total: int) -> Finding:
    """Judge whether there is room for images, containers and the store."""
    says = f"{directory} has {free / _GIGABYTE:.1f} of {total / _GIGABYTE:.1f} GB free"
    helps = f"{ADVICE}, or use another disk (`state`)"
    if is_full(free, total):
        return problem(f"{says}: it is full, so nothing can be created or pulled", helps)
    if free < MIN_FREE:
        return problem(f"{says}: the store may stop accepting writes", helps)
    return warning(says, helps) if free < LOW_FREE else ok(says)


def container_logs(host: CheckedHost) -> Iterable[Finding]:
    """Check that container logs have a size limit, unless the operator has turned it off."""
    if limit := log_limit(host.config):
        return [ok(f"new containers keep {limit >> 20} MB of logs by default")]
    if host.config.log_max_size:
        return [ok("container logs have no size limit, as `log_max_size` requests")]
    return [
        warning(
            "container logs have no size limit and can fill the disk",
            f'set `log_max_size = "{DEFAULT_SIZE}"` in host.toml and run `shoal restart`: new'
            ' containers then lose their oldest lines. `"0"` keeps whole logs',
        )
    ]


def ownership(host: CheckedHost) -> Iterable[Finding]:
    """Check the state directory's owner and permissions, and whether Shoal runs."""
    state = Path(host.config.state)
    if not state.exists():
        return [ok(f"{state} does not exist yet: Shoal creates it on startup")]
    found = [judge_owner(str(state), state.stat().st_uid, state.stat().st_mode)]
    secrets = (state / "identity" / "node.key", state / "manager", state / "etcd")
    found += [judge_secret(str(path), path.stat().st_mode) for path in secrets if path.exists()]
    ours = own_pids(host.config)
    host_pid = next((pid for pid, name in ours.items() if name == "host"), None)
    found.append(
        ok(f"{state} is in use by the host process {host_pid}")
        if host_pid is not None
        else warning(
            f"Shoal is not running on {state}",
            "start it: `systemctl start shoal`, or `shoal host`",
        )
    )
    return found


def judge_owner(path: str, owner: int, mode: int) -> Finding:
    """Judge whether only root can write to the state directory."""
    if owner != 0:
        return problem(f"{path} belongs to user {owner}", f"`chown root: {path}`")
    if mode & (stat.S_IWGRP | stat.S_IWOTH):
        return problem(f"{path} is writable by users other than root", f"`chmod 711 {path}`")
    return ok(f"{path} is owned by root")


def judge_secret(path: str, mode: int) -> Finding:
    """Judge whether only root can read a file or directory."""
    if mode & (stat.S_IRWXG | stat.S_IRWXO):
        return problem(f"{path} is readable by users other than root", f"`chmod go= {path}`")
    return ok(f"{path} is accessible only to root")


def sync(host: CheckedHost) -> Iterable[Finding]:
    """Measure how long small writes to the disk take, because etcd's speed depends on it."""
    directory = _existing_parent(Path(host.config.state))
    taken = []
    try:
        with tempfile.TemporaryFile(dir=directory) as file:
            for _ in range(_WRITES):
                began = monotonic()
                os.write(file.fileno(), b"0" * 2300)
                os.fdatasync(file.fileno())
                taken.append(monotonic() - began)
    except OSError as error:
        return [
            problem(f"{directory} cannot be written: {error.strerror}", "mount it read-write")
        ]
    return [judge_sync(str(directory), sorted(taken)[int(_WRITES * 0.9)])]


def judge_sync(directory: str, seconds: float) -> Finding:
    """Warn if the disk's 90th percentile sync latency is too high for etcd."""
    says = (
        f"a small write to {directory} takes {seconds * 1000:.1f} ms to reach the disk (90th"
        " percentile)"
    )
    if seconds > SLOW_SYNC:
        return warning(
            f"{says}: managers may lose their leader under load",
            "put the managers' state on a dedicated disk, preferably an SSD",
        )
    return ok(says)


def store(host: CheckedHost) -> Iterable[Finding]:
    """Check how full this host's etcd member is."""
    socket = Path(host.config.state) / "etcd" / SOCKET_NAME
    if store_outage(HostProblems(host.config.run).all()) is not None:
        return []  # `reported_problems` names the cause
    if not socket.exists():
        return [ok("this host is not a member of the managers' store")]
    try:
        return [judge_store(asyncio.run(read_usage(socket)))]
    except Unavailable as error:
        return [warning(str(error), "see the host's log: `journalctl -u shoal`")]


def judge_store(usage: StoreUsage) -> Finding:
    """Warn if etcd is running out of space."""
    if not (said := store_warning(usage, "this host")):
        return ok(f"the managers' store is {usage}")
    return (problem if not usage.has_room(0) else warning)(said, STORE_FULL_ADVICE)


def _existing_parent(path: Path) -> Path:
    """Return the directory, or its nearest parent that exists."""
    return next(directory for directory in (path, *path.parents) if directory.is_dir())
