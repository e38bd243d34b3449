"""Compare this checkout with earlier commits (`--commit`) and with Docker Swarm (`--swarm`).

All hosts run at the same time and take turns. A machine's speed drifts within seconds, so each
ratio is taken within a round, and every second round runs in reverse order. A ratio is Shoal's
figure divided by the other's: below 1, Shoal needs less time.
"""

import compileall
import os
import shutil
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from statistics import median
from typing import Any, NamedTuple

from agent.runtime.oci import cgroups
from scripts.benchmarks.tools.docker_engine import docker_version, swarm_host
from scripts.benchmarks.tools.host import DEMO_IMAGES, ROOT, Host, load_images, sandbox
from shoal.cli.sandbox import cgroups as sandbox_cgroups
from shoal.common.host.oci_runtimes import CRUN, RUNC
from shoal.common.linux import libc
from tests.upgrade.versions import earlier

SHOAL = "shoal"
SWARM = "swarm"
RUNTIMES = (RUNC, CRUN)

Figures = dict[str, float]
Rounds = list[dict[str, Figures]]
"""For each round, the figures by the name of the host."""


class Others(NamedTuple):
    """What this checkout is compared with."""

    commits: Sequence[str] = ()
    has_swarm: bool = False

    def versions(self) -> dict[str, Any]:
        """Return the entries of a result that name the versions of other programs."""
        return {"docker": docker_version()} if self.has_swarm else {}


@contextmanager
def compared_clusters(
    others: Others, managers: int, workers: int
) -> Iterator[dict[str, list[Host]]]:
    """Create a cluster of each version, by name. A Swarm always has one host."""
    compile_checkout()
    with ExitStack() as stack:
        clusters = {SHOAL: stack.enter_context(sandbox(managers, workers))}
        for commit in others.commits:
            python = str(stack.enter_context(earlier(commit)).python)
            clusters[commit] = stack.enter_context(sandbox(managers, workers, python))
        if others.has_swarm:
            clusters[SWARM] = [stack.enter_context(swarm_host())]
            load_images(clusters[SWARM][0], DEMO_IMAGES)
        yield clusters


@contextmanager
def compared_hosts(others: Others, runtimes: Sequence[str] = ()) -> Iterator[dict[str, Host]]:
    """Create a single manager of each version, by name, on which these runtimes work."""
    for runtime in runtimes:
        if shutil.which(runtime) is None:
            raise SystemExit(f"{runtime} is not installed; install it, or use --runtimes")
    if CRUN in runtimes:
        _hide_cgroup_v2()
    with compared_clusters(others, 1, 0) as clusters:
        yield {name: hosts[0] for name, hosts in clusters.items()}


def compile_checkout() -> None:
    """Write the bytecode, as for an earlier commit: compiling costs daemons time and memory."""
    for package in ("shoal", "manager", "agent", "proto"):
        compileall.compile_dir(ROOT / package, quiet=2)


def _hide_cgroup_v2() -> None:
    """Show only cgroup v1 to this process and its children: crun refuses a host with both."""
    hierarchies = cgroups.detect()
    if hierarchies.mode is cgroups.Mode.HYBRID:
        os.unshare(os.CLONE_NEWNS)
        libc.mount(None, cgroups.ROOT, libc.MS_REC | libc.MS_PRIVATE)
        libc.detach_mount(hierarchies.mounts["unified"])
        sandbox_cgroups.hierarchies.cache_clear()


def take_turns[Key](
    names: Sequence[Key], rounds: int, measure: Callable[[Key], Figures]
) -> list[dict[Key, Figures]]:
    """Measure each name once in each round."""
    return [
        {name: measure(name) for name in (reversed(names) if number % 2 else names)}
        for number in range(rounds)
    ]


def by_host(
    hosts: Mapping[str, Host], rounds: int, measure: Callable[[Host], Figures]
) -> Rounds:
    """Measure each host once in each round."""
    return take_turns(list(hosts), rounds, lambda name: measure(hosts[name]))


def by_runtime(
    hosts: Mapping[str, Host],
    runtimes: Sequence[str],
    rounds: int,
    measure: Callable[[Host, str], Figures],
) -> dict[str, Rounds]:
    """Return the rounds of each runtime. Swarm runs once in a round, with its default, runc."""

    def turn(name: str, runtime: str) -> tuple[str, str]:
        return name, RUNC if name == SWARM else runtime

    turns = dict.fromkeys(turn(name, runtime) for runtime in runtimes for name in hosts)
    results = take_turns(list(turns), rounds, lambda key: measure(hosts[key[0]], key[1]))
    return {
        runtime: [{name: result[turn(name, runtime)] for name in hosts} for result in results]
        for runtime in runtimes
    }


def medians(rounds: Rounds, name: str) -> Figures:
    """Return the median of each figure of a host."""
    return {
        figure: round(median(result[name][figure] for result in rounds), 3)
        for figure in rounds[0][name]
    }


def ratios(rounds: Rounds, figure: str, to: str) -> list[float]:
    """Return Shoal's figure divided by that of another host, for each round."""
    return [round(result[SHOAL][figure] / result[to][figure], 3) for result in rounds]


def summary(rounds: Rounds, figure: str) -> dict[str, Any]:
    """Return each host's medians, and the ratios of one figure with their median."""
    found: dict[str, Any] = {name: medians(rounds, name) for name in rounds[0]}
    for name in (name for name in rounds[0] if name != SHOAL):
        found[f"ratio_to_{name}"] = round(median(ratios(rounds, figure, name)), 3)
        found[f"ratios_to_{name}"] = ratios(rounds, figure, name)
    return found
