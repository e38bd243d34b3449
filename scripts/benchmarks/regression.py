"""Compare processor time with the previous release and with 0.5.0, and fail if it has grown.

The fixed baseline, 0.5.0, keeps the tolerance of each release from adding up.
Each version is a single manager. All do the same work at the same moment, because the
processor time of any work varies with the machine's load. The figures are milliseconds of all
daemons and conmon, and each ratio is the median of the rounds.

start               a container's start, of 50 replicas
start_with_runtime  the same with runc, whose work depends on what Shoal asks of it
create, delete      a write of one of 200 services, with 1 client and with 8
idle_minute         a minute with 50 containers and no changes
"""

from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from statistics import median
from typing import Any

from scripts.benchmarks.api import write_round
from scripts.benchmarks.idle import idle_rates
from scripts.benchmarks.services import remove_service
from scripts.benchmarks.start import start_round
from scripts.benchmarks.tools.comparison import (
    SHOAL,
    Figures,
    Others,
    Rounds,
    compared_hosts,
    medians,
    ratios,
)
from scripts.benchmarks.tools.host import Host
from shoal.common.host.oci_runtimes import RUNC
from tests.upgrade.versions import FIFTH, RELEASES

PREVIOUS_RELEASE = list(RELEASES)[-1]
BASELINE = FIFTH
TOLERANCE_PERCENT = 15
_REPLICAS = 50
_SERVICES = 200
_WRITES_PER_ROUND = 3  # these measurements are short, so they vary more


def regression(
    commit: str, baseline: str, rounds: int, idle_seconds: int, tolerance: int
) -> dict[str, Any]:
    """Return the figures of all versions, and `regressions` for those that have grown."""
    with compared_hosts(Others(sorted({commit, baseline}))) as hosts:
        idle = _idle(hosts, idle_seconds)  # first, so that no cleanup after writes is counted
        starts = _at_once(hosts, rounds, _start)
        writes = _at_once(hosts, _WRITES_PER_ROUND * rounds, _write)
    return verdicts([starts, writes, idle], commit, baseline, tolerance)


def verdicts(
    measured: list[Rounds], commit: str, baseline: str, tolerance: int
) -> dict[str, Any]:
    """Return the verdict against `commit`, with that against the baseline under `baseline`."""
    result = verdict(measured, commit, tolerance)
    if baseline != commit:
        result["baseline"] = verdict(measured, baseline, tolerance)
        result["regressions"] += result["baseline"].pop("regressions")
    return result


def verdict(measured: list[Rounds], commit: str, tolerance: int) -> dict[str, Any]:
    """Compare each figure with that of the commit; it may grow by `tolerance` percent."""
    figures, regressions = {}, []
    for rounds in measured:
        today, before = medians(rounds, SHOAL), medians(rounds, commit)
        for figure in today:
            each_round = ratios(rounds, figure, commit)
            ratio = round(median(each_round), 3)
            figures[figure] = {
                "ms": today[figure],
                "previous_ms": before[figure],
                "ratio": ratio,
                "ratios": each_round,
            }
            if ratio > (100 + tolerance) / 100:
                regressions.append(
                    f"{figure} takes {ratio - 1:.1%} more CPU time than in "
                    f"{RELEASES.get(commit, commit)}; the tolerance is {tolerance}%"
                )
    return {
        "previous": commit,
        "tolerance_percent": tolerance,
        **figures,
        "regressions": regressions,
    }


def _at_once(
    hosts: Mapping[str, Host], rounds: int, measure: Callable[[Host], Figures]
) -> Rounds:
    with ThreadPoolExecutor(len(hosts)) as pool:
        return [
            dict(zip(hosts, pool.map(measure, hosts.values()), strict=True))
            for _ in range(rounds)
        ]


def _idle(hosts: Mapping[str, Host], seconds: int) -> Rounds:
    rates = idle_rates({name: [host] for name, host in hosts.items()}, _REPLICAS, seconds)
    for host in hosts.values():
        remove_service(host)
    return [{name: {"idle_minute": rates[name]["percent"] / 100 * 60_000} for name in hosts}]


def _start(host: Host) -> Figures:
    used = start_round(host, RUNC, _REPLICAS)
    daemons = used["daemons_ms"]
    return {"start": daemons, "start_with_runtime": daemons + used["runtime_ms"]}


def _write(host: Host) -> Figures:
    used = write_round(host, _SERVICES, creators=1)
    return {name: used[f"{name}_cpu_ms"] for name in ("create", "delete")}
