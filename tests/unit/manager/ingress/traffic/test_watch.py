"""A manager's view of the load, with agents that report once a second."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable

import pytest
from msgspec.structs import replace

from manager.ingress.traffic.watch import LEASE_SECONDS, TrafficWatch
from shoal.common.clock import monotonic
from shoal.model.errors import Unavailable
from shoal.model.states import NodeState
from shoal.model.traffic import (
    NodeTraffic,
    Side,
    Sides,
    TaskCounters,
    Totals,
    Traffic,
    TrafficQuery,
    Watched,
)
from tests.builders import make_node, make_task
from tests.unit.manager.ingress.apps import Apps, labelled

pytestmark = pytest.mark.looptime

WEB = Watched(service="web")
WITH_CPU = Watched(service="web", cpu=True)
CANARY = Watched(service="web", canary="c1")


def failures(count: int) -> dict[str, dict[str, Sides]]:
    return {"web": {"c1": Sides(new=Side(reads=Totals(requests=count, failed=count)))}}


class Cluster:
    """Traefik runs on n1 and n3, and `web` on n2. A node's report may be an error, or None."""

    def __init__(self) -> None:
        apps = Apps(labelled("web", "web.test:80"))
        self.view = apps.view
        self.view.put(make_node("n3"))
        self.view.put(make_task("traefik3", apps.proxy, node="n3"))
        self.reports: dict[str, Callable[[], NodeTraffic | None]] = {}
        self.delay = 0  # how long each report takes
        self.open: dict[str, TrafficQuery] = {}
        self.connects = Counter[str]()
        self.watch = TrafficWatch(self.view, self.follow)

    async def follow(
        self, node: str, query: TrafficQuery, receive: Callable[[NodeTraffic], None]
    ) -> None:
        self.connects[node] += 1
        self.open[node] = query
        try:
            while True:
                await asyncio.sleep(self.delay)
                if (report := self.reports.get(node, NodeTraffic)()) is not None:
                    receive(replace(report, at=monotonic()))
                await asyncio.sleep(1)
        finally:
            if self.open.get(node) is query:
                del self.open[node]

    async def after(self, seconds: int, watched: Watched = WEB) -> Traffic:
        for _ in range(seconds):
            self.watch.read(watched)
            await asyncio.sleep(1.01)
        return self.watch.read(watched)


@pytest.fixture
async def cluster() -> AsyncIterator[Cluster]:
    made = Cluster()
    running = asyncio.create_task(made.watch.run())  # noqa: TID251 - spans the fixture
    yield made
    assert running.cancel()


def rate(per_second: int, start: int = 0, **more: float) -> Callable[[], NodeTraffic]:
    began = monotonic()
    return lambda: NodeTraffic(
        requests={"web": start + round(per_second * (monotonic() - began))}, **more
    )


async def test_nodes_are_followed_only_while_somebody_reads(cluster: Cluster) -> None:
    await asyncio.sleep(60)
    assert not cluster.connects
    assert cluster.watch.read(WEB).silent == ("n1", "n3")
    assert (await cluster.after(60)).silent == ()
    assert cluster.connects == {"n1": 1, "n3": 1}
    await asyncio.sleep(LEASE_SECONDS + 2)
    assert not cluster.open


async def test_requests_are_summed_without_those_before_watching(cluster: Cluster) -> None:
    cluster.reports = {"n1": rate(10, start=5000), "n3": rate(5, start=70)}
    traffic = await cluster.after(4)
    assert (traffic.requests, traffic.requests_per_second) == (60, pytest.approx(15))


async def test_restarted_agent_causes_no_burst_of_requests(cluster: Cluster) -> None:
    cluster.reports["n1"] = rate(10)
    before = await cluster.after(3)
    cluster.reports["n1"] = rate(10, start=9000, counting_since=1)
    assert (await cluster.after(1)).silent == ("n1",)
    traffic = await cluster.after(2)
    assert (traffic.requests, traffic.silent) == (before.requests + 20, ())


async def test_sides_count_from_the_start_and_never_decrease(cluster: Cluster) -> None:
    cluster.reports = dict.fromkeys(("n1", "n3"), lambda: NodeTraffic(sides=failures(7)))
    assert (await cluster.watch.read_complete(CANARY, 5)).sides.new.reads.failed == 14
    for reported, total in ((1, 14), (3, 16)):  # agent and Traefik have restarted
        cluster.reports["n1"] = lambda n=reported: NodeTraffic(
            counting_since=1, sides=failures(n)
        )
        assert (await cluster.after(2, CANARY)).sides.new.reads.failed == total


def refuse() -> NodeTraffic:
    raise Unavailable("no answer")


@pytest.mark.parametrize(
    "fault", [refuse, lambda: None, lambda: NodeTraffic(is_unreadable=True)]
)
async def test_silent_node_is_named_and_its_requests_count_later(
    cluster: Cluster, fault: Callable[[], NodeTraffic | None]
) -> None:
    cluster.reports["n3"] = working = rate(10)
    before = await cluster.after(3)
    cluster.reports["n3"] = fault
    traffic = await cluster.after(4)
    assert (traffic.silent, traffic.requests_per_second) == (("n3",), pytest.approx(10))
    traffic = await cluster.after(30)
    assert (traffic.silent, traffic.requests_per_second) == (("n3",), 0)
    assert traffic.requests == before.requests
    assert (await cluster.watch.read_complete(WEB, 2)).silent == ("n3",)
    cluster.reports["n3"] = working
    traffic = await cluster.after(8)
    assert (traffic.silent, traffic.requests_per_second) == ((), pytest.approx(10, abs=1))
    assert traffic.requests >= before.requests + 420


async def test_down_node_is_not_silent(cluster: Cluster) -> None:
    cluster.reports["n3"] = refuse
    cluster.view.put(make_node("n3", state=NodeState.DOWN))
    assert (await cluster.after(3)).silent == ()


async def test_cpu_and_connections_come_from_the_nodes_of_the_tasks(cluster: Cluster) -> None:
    cluster.reports["n2"] = lambda: NodeTraffic(
        connections={"web": 3},
        tasks={"web": {"t1": TaskCounters(cpu_seconds=monotonic() / 4, age=40)}},
    )
    await cluster.after(2)
    assert "n2" not in cluster.connects
    traffic = await cluster.after(3, Watched(service="web", cpu=True, connections=True))
    assert (traffic.connections, traffic.tasks["t1"].cores) == (3, pytest.approx(0.25))
    assert cluster.watch.read(WEB).silent == ()


async def test_traefik_with_old_flags_is_named(cluster: Cluster) -> None:
    cluster.reports["n1"] = lambda: NodeTraffic(lacks_sides=True)
    assert (await cluster.after(2, CANARY)).without_sides == ("n1",)


def busy() -> NodeTraffic:
    """Return a report of 10 requests a second, and a task that uses a quarter of a core."""
    task = TaskCounters(cpu_seconds=monotonic() / 4, age=40)
    return NodeTraffic(requests={"web": round(10 * monotonic())}, tasks={"web": {"t1": task}})


@pytest.mark.parametrize("delay", [4, 8, 20])
async def test_overloaded_node_keeps_its_load_between_late_reports(
    cluster: Cluster, delay: int
) -> None:
    cluster.reports["n1"], cluster.delay = busy, delay
    await cluster.after(4 * delay + 1, WITH_CPU)
    for _ in range(2 * delay):
        traffic = await cluster.after(1, WITH_CPU)
        assert traffic.requests_per_second == pytest.approx(10, abs=0.5)
        assert traffic.tasks["t1"].cores == pytest.approx(0.25)


async def test_load_of_a_down_node_stops_counting(cluster: Cluster) -> None:
    cluster.reports["n3"] = busy
    await cluster.after(3)
    cluster.view.put(make_node("n3", state=NodeState.DOWN))
    assert (await cluster.after(1)).requests_per_second == 0


async def test_cpu_is_measured_although_traefik_is_unreadable(cluster: Cluster) -> None:
    cluster.reports["n1"] = lambda: NodeTraffic(is_unreadable=True)
    cluster.reports["n2"] = lambda: replace(busy(), is_unreadable=True)
    traffic = await cluster.after(3, WITH_CPU)
    assert (traffic.tasks["t1"].cores, traffic.silent) == (pytest.approx(0.25), ("n1", "n2"))
    traffic = await cluster.after(3, replace(WITH_CPU, requests=False))
    assert (traffic.tasks["t1"].cores, traffic.silent) == (pytest.approx(0.25), ())
