"""Measure a first backup from a small host over a slow link that breaks every minute."""

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from agent.runtime.oci import cgroups
from scripts.benchmarks.tools.host import MEGABYTE
from tests.e2e.cluster import Cluster, pid_of

CUTS = {"dropped": "drop", "reset": "meta l4proto tcp reject with tcp reset"}
"""What nftables does with the packets between the two hosts during a cut."""
_MEGABYTES, _RATE_MEGABITS, _MEMORY = 300, 20, "2000M"
_PERIOD_SECONDS, _CUT_SECONDS, _LONGEST_SECONDS = 60, 5, 1200
_FILE_MEGABYTES = 5
_APP = "album"


def broken_link(cut: str) -> dict[str, Any]:
    cluster = Cluster(f"l{os.getpid() % 100000}")
    try:
        cluster.up(1, 1)
        cluster.load("demo-sleep-1")
        with tempfile.TemporaryDirectory() as directory:
            return _measure(cluster, Path(directory), CUTS[cut])
    finally:
        cluster.sandbox("down")


def _measure(cluster: Cluster, work: Path, verdict: str) -> dict[str, Any]:
    def shoal(*words: str) -> list[str]:
        return [*cluster.shoal, "-H", cluster.hosts["m1"]["docker_host"], *words]

    (work / "compose.yaml").write_text(json.dumps(_project()))
    subprocess.run(shoal("deploy"), cwd=work, check=True, stdout=sys.stderr)
    form = "--format={{.Mountpoint}}"
    volume = Path(cluster.docker("w1", "volume", "inspect", form, f"{_APP}_photos"))
    for number in range(_MEGABYTES // _FILE_MEGABYTES):
        (volume / str(number)).write_bytes(os.urandom(_FILE_MEGABYTES * MEGABYTE))
    for host in cluster.hosts:
        _cap_memory(cluster, host)
    shaping = f"root tbf rate {_RATE_MEGABITS}mbit burst 256k latency 100ms"
    _inside(cluster, "w1", "tc", "qdisc", "replace", "dev", "eth0", *shaping.split())
    schedule = ("backup", "schedule", "@yearly", "--to", str(work / "backups"), "--volumes")
    environment = {**os.environ, "SHOAL_BACKUP_PASSPHRASE": "benchmark"}
    began, cuts = time.monotonic(), 0
    # The command ends with the first interruption. The cluster goes on by itself.
    with subprocess.Popen(shoal(*schedule), env=environment, stdout=sys.stderr) as command:
        while not _is_backed_up(cluster):
            if (seconds := time.monotonic() - began) > _LONGEST_SECONDS:
                command.terminate()
                raise SystemExit(f"the backup has not ended after {cuts} cuts")
            if seconds >= (cuts + 1) * _PERIOD_SECONDS - _CUT_SECONDS:
                cuts += 1
                with _cut(cluster, verdict):
                    time.sleep(_CUT_SECONDS)
            time.sleep(1)
        seconds = time.monotonic() - began
    (shaper,) = json.loads(
        _inside(cluster, "w1", "tc", "-s", "-j", "qdisc", "show", "dev", "eth0")
    )
    return {
        "cuts": cuts,
        "seconds": round(seconds),
        "sent_mb": round(shaper["bytes"] / MEGABYTE),
        "sent_per_size": round(shaper["bytes"] / MEGABYTE / _MEGABYTES, 2),
    }


def _project() -> dict[str, Any]:
    """`idle` gives each host a container, which shows where the host's cgroup is."""
    image = {"image": "demo/sleep:1", "pull_policy": "never"}
    placed = {"placement": {"constraints": ["node.hostname==w1"]}}
    services = {
        "web": {**image, "volumes": ["photos:/data"], "deploy": placed},
        "idle": {**image, "deploy": {"mode": "global"}},
    }
    return {"name": _APP, "services": services, "volumes": {"photos": {}}}


def _cap_memory(cluster: Cluster, host: str) -> None:
    """Limit a host's daemons, containers and background work together, without swap."""
    hierarchies = cgroups.detect()
    lines = (
        Path(f"/proc/{pid_of(cluster, host, f'{_APP}_idle')}/cgroup").read_text().splitlines()
    )
    group = next(line.split(":")[2] for line in lines if hierarchies.v2 or ":memory:" in line)
    directory = hierarchies.directory("memory", group.partition("/docker/")[0])
    (daemons := directory / "daemons").mkdir(exist_ok=True)
    for pid in filter(None, cluster.pids(host).values()):
        (daemons / "cgroup.procs").write_text(str(pid))
    (directory / ("memory.swap.max" if hierarchies.v2 else "memory.swappiness")).write_text("0")
    (directory / ("memory.max" if hierarchies.v2 else "memory.limit_in_bytes")).write_text(
        _MEMORY
    )


@contextmanager
def _cut(cluster: Cluster, verdict: str) -> Iterator[None]:
    for host, other in (("m1", "w1"), ("w1", "m1")):
        rule = f"ip saddr {cluster.hosts[other]['address']} {verdict}"
        chain = f"chain input {{ type filter hook input priority -10; {rule}; }}"
        _inside(cluster, host, "nft", f"table inet cut {{ {chain}; }}")
    try:
        yield
    finally:
        for host in cluster.hosts:
            _inside(cluster, host, "nft", "delete table inet cut")


def _is_backed_up(cluster: Cluster) -> bool:
    status = cluster.call("m1", f"/shoal/v1/apps/{_APP}/backups/status")
    return bool(status and status["Volumes"][0]["Size"] >= _MEGABYTES * MEGABYTE)


def _inside(cluster: Cluster, host: str, *command: str) -> str:
    namespace = ("ip", "netns", "exec", cluster.hosts[host]["netns"])
    return subprocess.check_output([*namespace, *command], text=True)
