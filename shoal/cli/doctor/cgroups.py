"""Check the layout of control groups, and whether limits have the controllers they need."""

from collections.abc import Iterable
from pathlib import Path

from shoal.cli.doctor.finding import CheckedHost, Finding, ok, problem, warning
from shoal.model.api.self_test import MEMORY_REMEDY

_REQUIRED = {"cpu": "--cpus", "memory": "--memory", "pids": "--pids-limit"}
_OPTIONAL = {"cpuset": "--cpuset-cpus", "io": "--blkio-weight"}


def control_groups(host: CheckedHost) -> Iterable[Finding]:
    """Read the mounts and, for v2, the controllers of the root group."""
    del host
    mounts = Path("/proc/self/mounts").read_text()
    unified = next(
        (line.split()[1] for line in mounts.splitlines() if line.split()[2] == "cgroup2"), ""
    )
    file = Path(unified) / "cgroup.controllers"
    offered = file.read_text() if unified and file.exists() else ""
    return judge(mounts, offered)


def judge(mounts: str, offered: str) -> Iterable[Finding]:
    """Evaluate the cgroup mounts and controllers.

    `offered` is cgroup.controllers of the v2 root, empty if there is none.
    """
    kinds = [line.split() for line in mounts.splitlines()]
    v1 = {
        option
        for _, _, kind, options, *_ in kinds
        if kind == "cgroup"
        for option in options.split(",")
    }
    v2 = any(kind == "cgroup2" for _, _, kind, *_ in kinds)
    if not v1 and not v2:
        yield problem(
            "no control groups are mounted: containers cannot be limited or tracked",
            "mount them: `mount -t cgroup2 none /sys/fs/cgroup`",
        )
        return
    v1 = {"io" if name == "blkio" else name for name in v1}
    if v1 - {"rw", "name=systemd"}:
        controllers = v1
        layout = "hybrid (v1 controllers)" if v2 else "v1"
    else:
        controllers = set(offered.split())
        layout = "v2"
    missing = {**_REQUIRED, **_OPTIONAL}.keys() - controllers
    missing_required = sorted(missing & _REQUIRED.keys())
    for name in missing_required:
        yield problem(
            f"the {name} controller is missing ({layout}): {_REQUIRED[name]} cannot be"
            " enforced",
            _enable(name),
        )
    for name in sorted(missing - set(missing_required)):
        yield warning(
            f"the {name} controller is missing ({layout}): {_OPTIONAL[name]} has no effect",
            _enable(name),
        )
    if v1 and "freezer" not in v1 and controllers is v1:
        yield warning("the freezer is missing: containers cannot be paused", _enable("freezer"))
    if not missing:
        yield ok(f"control groups are {layout}, with all controllers")


def _enable(name: str) -> str:
    if name == "memory":
        return f"{MEMORY_REMEDY}, or mount the memory controller"
    return f"boot a kernel with the {name} controller, or mount it"
