"""Starves a sandbox host's daemons of processor time, as on a throttled virtual server."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from shoal.cli.sandbox import cgroups

_PERIOD_MICROSECONDS = 100_000


@contextmanager
def cpu_quota(sandbox: str, host: str, share: float) -> Iterator[None]:
    """Hold a host's daemons and their children together to `share` of a core, at least 0.01.

    Containers have groups of their own, and are not limited. The quota ends with the block, or
    when the host loses power. If the caller is killed, `shoal sandbox down` removes the group.
    """
    group = Path("shoal-sandbox", sandbox, host)
    quota = round(share * _PERIOD_MICROSECONDS)
    v1 = [root for root in cgroups.hierarchies() if (root / "cpu.cfs_quota_us").exists()]
    with _v1_quota(v1[0], group, quota) if v1 else _v2_quota(group, quota):
        yield


def write_limited_program(sandbox: str, directory: Path) -> Path:
    """Return a `SHOAL_SANDBOX_PROGRAM` whose daemons stay in a quota when they start again.

    The sandbox itself joins only the group in its first hierarchy.
    """
    lines = ["#!/bin/sh"]
    for root in cgroups.hierarchies():
        if (root / "cpu.cfs_quota_us").exists():
            group = f"{root}/shoal-sandbox/{sandbox}/$(hostname)"
            lines.append(f'[ ! -d "{group}" ] || echo $$ >"{group}/cgroup.procs" || exit')
    lines.append(f'exec {Path(sys.executable).with_name("shoal")} "$@"\n')
    (program := directory / "shoal").write_text("\n".join(lines))
    program.chmod(0o755)
    return program


@contextmanager
def _v2_quota(group: Path, quota: int) -> Iterator[None]:
    root = cgroups.hierarchies()[0]
    for parent in reversed(group.parents):
        (root / parent / "cgroup.subtree_control").write_text("+cpu")
    limit = root / group / "cpu.max"
    limit.write_text(f"{quota} {_PERIOD_MICROSECONDS}")
    try:
        yield
    finally:
        with suppress(FileNotFoundError):
            limit.write_text("max")


@contextmanager
def _v1_quota(root: Path, group: Path, quota: int) -> Iterator[None]:
    """The sandbox tracks processes in its first hierarchy, which may not be the CPU's."""
    directory, home = root / group, root / _own_v1_group()
    directory.mkdir(parents=True, exist_ok=True)
    # Otherwise all limited hosts together would have the weight of one on a busy machine.
    (root / group.parts[0] / "cpu.shares").write_text(str(5 * 1024))
    (directory / "cpu.cfs_period_us").write_text(str(_PERIOD_MICROSECONDS))
    (directory / "cpu.cfs_quota_us").write_text(str(quota))
    try:
        # Containers have CPU groups of their own, and stay there.
        _move(cgroups.members(str(group)) & _processes(home), directory)
        yield
    finally:
        with suppress(FileNotFoundError):
            (directory / "cpu.cfs_quota_us").write_text("-1")
            if root != cgroups.hierarchies()[0]:
                _move(_processes(directory), home)


def _own_v1_group() -> str:
    """Return this process's CPU group, which the daemons that it has started inherit."""
    rows = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    return next(path for _, names, path in rows if "cpu" in names.split(",")).lstrip("/")


def _processes(directory: Path) -> set[int]:
    return set(map(int, (directory / "cgroup.procs").read_text().split()))


def _move(pids: set[int], directory: Path) -> None:
    for pid in pids:
        with suppress(ProcessLookupError):
            (directory / "cgroup.procs").write_text(str(pid))
