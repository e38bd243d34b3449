"""Measures what a cluster holds, and judges whether it has stopped growing."""

import base64
import json
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from agent.logs.archive import Limits
from agent.logs.archive_layout import archived_logs
from manager.audit.stored_log import KEPT
from tests.e2e.leftovers import descriptors, things
from tests.faults.error_hosts import require
from tests.faults.hosts import Hosts

FEWEST_SAMPLES = 24
"""Histories of ten versions must be full after half of the cycles."""
_MEMORY = "memory (MB)"
_BOUNDS = {f"records {log}": kept for log, kept in KEPT.items()} | {
    "archived logs (kB)": Limits().size / 1000,
    f"{_MEMORY} of etcd": 200,
}
"""What takes hours or days to reach its bound is compared with the bound."""
_LEAK_PER_CYCLE = 0.5
_NOISE = 2
_MEMORY_NOISE = 0.03


class Level(NamedTuple):
    """A quantity's lowest value in each quarter of a run: passing work only adds to it."""

    name: str
    floors: list[float]
    limit: float

    @property
    def grows(self) -> bool:
        return self.floors[-1] > self.limit

    def describe(self) -> str:
        numbers = "".join(f"{number:>9g}" for number in (*self.floors, round(self.limit, 1)))
        return f"{self.name:<48}{numbers}{'  GROWS' if self.grows else ''}"


def levels(samples: Sequence[Mapping[str, float]]) -> list[Level]:
    """Compare the last quarter of at least four samples, one per cycle, with the third."""
    count = len(samples)
    quarters = [samples[n * count // 4 : (n + 1) * count // 4] for n in range(4)]
    found = []
    for name in sorted({name for sample in samples for name in sample}):
        floors = [min(sample.get(name, 0) for sample in quarter) for quarter in quarters]
        slack = floors[2] * _MEMORY_NOISE if _MEMORY in name else _LEAK_PER_CYCLE * count / 4
        limit = _BOUNDS.get(name.rpartition(": ")[2], floors[2] + max(slack, _NOISE))
        found.append(Level(name, floors, limit))
    return found


def measure(hosts: Hosts) -> dict[str, float]:
    found: dict[str, float] = dict(_records(hosts))
    for host in hosts.hosts:
        found |= {f"{host}: {name}": value for name, value in _of_host(hosts, host).items()}
    return found


def _records(hosts: Hosts) -> Counter[str]:
    """Count the keys of each table. Keys that expire with the same lease count as one."""
    words = ("get", "--prefix", "", "--keys-only", "--write-out=json")
    records = {
        (table_of(base64.b64decode(entry["key"]).decode()), entry.get("lease", entry["key"]))
        for entry in json.loads(hosts.etcdctl(hosts.etcd_directory("m1"), *words))["kvs"]
    }
    return Counter(f"records {table}" for table, _ in records)


def table_of(key: str) -> str:
    log = next((log for log in KEPT if key.startswith(log)), None)
    return log or "/".join(key.split("/")[: 2 if key.startswith("shoal/") else 1])


def _of_host(hosts: Hosts, host: str) -> dict[str, float]:
    present = things(hosts, host)
    # A cache mirrors its repository, which is pruned once a day. So each counts as one file.
    files = [f for f in present.pop("folders") if not re.match("state/restic/cache/.+/", f)]
    (hosts.records / f"{host}-files.txt").write_text("\n".join(files))
    present["cgroups"] = list({Path(group).name for group in present["cgroups"]})
    found: dict[str, float] = {kind: len(items) for kind, items in present.items()}
    found |= Counter(
        f"files in {'/'.join(Path(file).parent.parts[:2]) or '.'}" for file in files
    )
    found["containers"] = len(require(hosts, host, "/containers/json?all=1"))
    found["images"] = len(require(hosts, host, "/images/json?all=1"))
    archive = hosts.plan.host(host).state / "task-logs"
    found["archived logs (kB)"] = sum(log.size for log in archived_logs(archive)) // 1000
    for daemon, count in descriptors(hosts, host).items():
        status = Path(f"/proc/{hosts.pids(host)[daemon]}/status").read_text()
        numbers = {key: int(n) for key, n in re.findall(r"(\w+):\s+(\d+)", status)}
        found[f"descriptors of {daemon}"] = count
        found[f"threads of {daemon}"] = numbers["Threads"]
        # Unlike the proportional size, this does not depend on the machine's other processes.
        found[f"{_MEMORY} of {daemon}"] = round(
            (numbers["RssAnon"] + numbers["VmSwap"]) / 1024, 1
        )
    return found
