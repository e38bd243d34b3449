"""The baseline for container starts: the same bundles, run by the bare runtime, four at a time.

The bundles have the configuration of a running task, the same read-only files, and an empty
network namespace each.
"""

import json
import os
import resource
import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from scripts.benchmarks.tools.processor_time import processor_seconds
from shoal.cli.sandbox import cgroups

AT_ONCE = 4
_GROUP = f"shoal-floor-{os.getpid()}"


def bare_start(
    runtime: str, config: dict[str, Any], root: Path, count: int
) -> tuple[float, float]:
    """Start `count` containers with this OCI configuration; return wall and processor time."""
    with tempfile.TemporaryDirectory(prefix="shoal-floor-") as directory:
        place = Path(directory)
        bundles = [_bundle(place, config, root, number) for number in range(count)]
        call = partial(_call, runtime, place)
        try:
            began, used = time.monotonic(), _children_seconds()
            with ThreadPoolExecutor(AT_ONCE) as pool:
                list(pool.map(lambda each: call("run", "-d", "-b", *each), bundles))
            seconds, used = time.monotonic() - began, _children_seconds() - used
            return seconds, used + sum(map(processor_seconds, cgroups.members(_GROUP)))
        finally:
            for _, name in bundles:
                call("delete", "--force", name)
            cgroups.remove(_GROUP)  # a runtime removes a container's cgroup, but not its parent


def _children_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


@contextmanager
def bare_run(config: dict[str, Any], root: Path) -> Iterator[Callable[[], None]]:
    """Yield a function that runs a container to completion and removes it."""
    with tempfile.TemporaryDirectory(prefix="shoal-floor-") as directory:
        place = Path(directory)
        bundle = _bundle(place, config, root, 0)
        try:
            yield lambda: _call("runc", place, "run", "-b", *bundle)
        finally:
            cgroups.remove(_GROUP)


def _bundle(place: Path, config: dict[str, Any], root: Path, number: int) -> tuple[str, str]:
    bundle = place / f"b{number}"
    bundle.mkdir()
    name = f"floor-{os.getpid()}-{number}"
    mine = json.loads(json.dumps(config))
    mine["root"] = {"path": str(root), "readonly": True}
    mine["process"]["terminal"] = False
    mine["hostname"] = name
    mine["linux"]["cgroupsPath"] = f"/{_GROUP}/{name}"
    for namespace in mine["linux"]["namespaces"]:
        if namespace["type"] == "network":
            namespace.pop("path", None)
    mine["mounts"] = [m for m in mine["mounts"] if m.get("type") != "bind"]
    (bundle / "config.json").write_text(json.dumps(mine))
    return str(bundle), name


def _call(runtime: str, place: Path, *words: str) -> None:
    with (place / "out").open("ab") as out:
        subprocess.run(
            [runtime, "--root", str(place / "state"), *words],
            stdin=subprocess.DEVNULL,
            stdout=out,
            stderr=out,
            check=True,
        )


def copy_root(pid: int) -> Path:
    """Copy a running container's root file system to a new directory, and return its path."""
    target = Path(tempfile.mkdtemp(prefix="shoal-floor-root-"))
    shutil.copytree(f"/proc/{pid}/root/bin", target / "bin", symlinks=True)
    for name in ("proc", "sys", "dev", "etc", "tmp"):
        (target / name).mkdir()
    return target
