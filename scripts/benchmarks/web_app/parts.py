"""Runs the cases of `scripts/bench web-app`, and compares the versions."""

import asyncio
import itertools
import sys
from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from scripts.benchmarks.regression import PREVIOUS_RELEASE
from scripts.benchmarks.web_app.docker_compose import compose_seconds
from scripts.benchmarks.web_app.site import Result, cluster_with_images, site_on
from tests.e2e.cluster import Cluster
from tests.upgrade.versions import RELEASES, TODAY, earlier

PARTS = ("deploy", "rollback", "docker")
_PREVIOUS, _CHECKOUT = VERSIONS = (RELEASES[PREVIOUS_RELEASE], "checkout")
_COMPARED = ("seconds", "until_it_answers_s", "until_no_failures_s")


@dataclass(frozen=True)
class Cases:
    """What to measure: each part, for each combination of the other fields."""

    parts: Sequence[str]
    versions: Sequence[str]
    variants: Sequence[str]
    replicas: Sequence[int]
    rates: Sequence[int]


def web_app(cases: Cases) -> Result:
    """Return the figures of each version by case, and the checkout's ratios."""
    found: Result = {}
    if {"deploy", "rollback"} & set(cases.parts):
        found = {version: _measure_version(version, cases) for version in cases.versions}
    if {_PREVIOUS, _CHECKOUT} <= found.keys():
        found["ratios"] = ratios(found[_CHECKOUT], found[_PREVIOUS])
    if "docker" in cases.parts:
        with TemporaryDirectory() as directory:
            seconds = compose_seconds(Path(directory), cases.replicas)
        found["docker_s"] = {f"{count} replicas": seconds[count] for count in seconds}
        found["ratios_to_docker"] = {
            case: round(figures["seconds"] / seconds[figures["replicas"]], 2)
            for case, figures in found.get(_CHECKOUT, {}).items()
            if case.startswith("deploy")
        }
    return found


def ratios(today: Result, before: Result) -> Result:
    """Divide each time of each case by the earlier version's."""
    return {
        case: {
            name: round(figures[name] / before[case][name], 2)
            for name in _COMPARED
            if name in figures
        }
        for case, figures in today.items()
    }


def _measure_version(name: str, cases: Cases) -> Result:
    with (
        nullcontext(TODAY) if name == _CHECKOUT else earlier(PREVIOUS_RELEASE) as version,
        cluster_with_images(version) as cluster,
        TemporaryDirectory() as directory,
    ):
        return asyncio.run(_measure_cases(name, cluster, Path(directory), cases))


async def _measure_cases(name: str, cluster: Cluster, directory: Path, cases: Cases) -> Result:
    found: Result = {}

    def record(case: str, replicas: int, figures: Result) -> None:
        found[case] = {"replicas": replicas, **figures}
        print(f"== {name}, {case}", *figures["timeline"], sep="\n   ", file=sys.stderr)

    rates = cases.rates if "deploy" in cases.parts else ()
    variants = cases.variants if rates else cases.variants[-1:]
    async with site_on(cluster, directory) as site:
        for variant, replicas in itertools.product(variants, cases.replicas):
            await site.prepare(variant, replicas)
            app = f"{variant}, {replicas} replicas"
            for rate in rates:
                record(f"deploy, {app}, {rate} a second", replicas, await site.deploy(rate))
            if "rollback" in cases.parts and variant == variants[-1]:
                record(f"rollback, {app}", replicas, await site.rollback())
    return found
