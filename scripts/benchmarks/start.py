"""Measure the start of many replicas on one host, with runc and with crun.

Each round is compared with the same runtime alone, which starts the same containers right
afterwards. The result is the median of the rounds, and the processor time by process.
"""

import json
import shutil
import statistics
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any
from urllib.parse import quote

from agent.runtime.oci import cgroups
from scripts.benchmarks.bare_runc import bare_start, copy_root
from scripts.benchmarks.host import Host, conmon_pids, one_host, wait_until
from scripts.benchmarks.processor_time import machine_seconds, processor_seconds
from scripts.benchmarks.services import IMAGE, oci_configuration
from shoal.cli.sandbox import cgroups as sandbox_cgroups
from shoal.common.clock import SystemClock
from shoal.common.host.oci_runtimes import CRUN, RUNC
from shoal.common.linux import libc

RUNTIMES = (RUNC, CRUN)
_SETTLE_SECONDS = 1.0  # the kernel frees namespaces and cgroups in the background


def start(replicas: int, rounds: int, runtimes: Sequence[str]) -> dict[str, Any]:
    """Measure from `service create` until the manager lists all tasks as running."""
    found: dict[str, Any] = {"replicas": replicas}
    for runtime in (name for name in RUNTIMES if name in runtimes):
        if shutil.which(runtime) is None:
            found[runtime] = "not installed"
            continue
        if runtime == CRUN:
            _hide_cgroup_v2()
        with one_host() as host:
            found[runtime] = _medians([_round(host, replicas, runtime) for _ in range(rounds)])
    return found


def _hide_cgroup_v2() -> None:
    """Show only cgroup v1 to this process and its children: crun refuses a host with both."""
    hierarchies = cgroups.detect()
    if hierarchies.mode is cgroups.Mode.HYBRID:
        libc.unshare(libc.CLONE_NEWNS)
        libc.mount(None, cgroups.ROOT, libc.MS_REC | libc.MS_PRIVATE)
        libc.detach_mount(hierarchies.mounts["unified"])
        sandbox_cgroups.hierarchies.cache_clear()


def _round(host: Host, replicas: int, runtime: str) -> dict[str, Any]:
    time.sleep(_SETTLE_SECONDS)
    before = _processor_seconds(host)
    seconds = _start(host, replicas, runtime)
    used = {name: total - before[name] for name, total in _processor_seconds(host).items()}
    used["conmon"] = sum(map(processor_seconds, conmon_pids(host)))
    used["runtime"] -= used["conmon"]
    used["kernel_and_other"] = 2 * used["machine"] - sum(used.values())
    if len(list((host.run / "oci" / runtime).glob("[!.]*"))) != replicas:
        raise SystemExit(f"the containers were not started by {runtime}")
    config, pid = oci_configuration(host)
    root = copy_root(pid)
    try:
        time.sleep(_SETTLE_SECONDS)
        floor, used["floor"] = bare_start(runtime, config, root, replicas)
    finally:
        shutil.rmtree(root)
    host.ask("DELETE", "/services/bench")
    wait_until(lambda: host.containers() == 0, "no container left")
    return {"seconds": seconds, "floor_seconds": floor, "used": _each(used, replicas)}


def _each(seconds: dict[str, float], replicas: int) -> dict[str, float]:
    return {name: total * 1000 / replicas for name, total in seconds.items()}


def _start(host: Host, replicas: int, runtime: str) -> float:
    """Return the seconds to start a service; polls only after the last container's event."""
    filters = quote(json.dumps({"type": ["container"], "event": ["start", "die"]}))
    with host.open(f"/events?filters={filters}") as events:
        began = time.monotonic()
        host.create("bench", replicas, IMAGE, Labels={"shoal.run.runtime": runtime})
        for _ in range(replicas):
            if (event := json.loads(events.readline()))["Action"] != "start":
                raise SystemExit(f"a container has exited: {event}")
    wait_until(lambda: host.running("bench") == replicas, f"{replicas} running tasks")
    return time.monotonic() - began


def _processor_seconds(host: Host) -> dict[str, float]:
    """Return the processor time so far. `runtime` includes conmon and the containers."""
    pids = host.pids()
    instance = _instance_cgroup(host)
    return {
        **{name: processor_seconds(pids[name]) for name in ("agent", "manager", "etcd")},
        "runtime": cgroups.read_stats(cgroups.detect(), instance, SystemClock()).cpu_total
        / 1e9,
        "benchmark": time.process_time(),
        "machine": machine_seconds(),
    }


def _instance_cgroup(host: Host) -> str:
    supervisor = int((host.run.parent / "host.pid").read_text())
    words = Path(f"/proc/{supervisor}/cmdline").read_text().split("\0")
    return f"/shoal/{words[words.index('--instance') + 1]}"


def _medians(rounds: Sequence[dict[str, Any]]) -> dict[str, Any]:
    ratios = [each["seconds"] / each["floor_seconds"] for each in rounds]
    return {
        **{
            name: round(statistics.median(each[name] for each in rounds), 3)
            for name in ("seconds", "floor_seconds")
        },
        "ratio": round(statistics.median(ratios), 2),
        "ratios": [round(ratio, 2) for ratio in ratios],
        "processor_ms_per_container": {
            name: round(statistics.median(each["used"][name] for each in rounds), 1)
            for name in rounds[0]["used"]
        },
    }
