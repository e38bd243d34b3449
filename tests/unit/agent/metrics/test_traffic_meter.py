"""When an agent reads Traefik, and which connections it reports."""

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from agent.ingress.traefik_config import flags_with
from agent.metrics import ingress_requests, traffic_meter
from agent.metrics.traffic_meter import TrafficMeter
from shoal.common.clock import SystemClock, monotonic
from shoal.model.ingress.traefik_source import PROXY_SERVICE, SOURCE_LABEL
from shoal.model.traffic import NodeTraffic, Watched

pytestmark = pytest.mark.looptime

SERIES = 'code="200",method="GET",protocol="http",service="a.web@file"'


def container(service: str, command: tuple[str, ...] = ()) -> Any:
    config = SimpleNamespace(labels={SOURCE_LABEL: ""})
    record = SimpleNamespace(owner="t1", command=command, config=config, network="bridge")
    state = SimpleNamespace(running=True, pid=1)
    return SimpleNamespace(
        id=service, tunnels=0, service_name=service, record=record, state=state
    )


class Node:
    """Runs Traefik and one task of `web`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *flags: str) -> None:
        self.packets = self.requests = self.readings = self.delay = 0
        self.connections: list[str] = []
        monkeypatch.setattr(ingress_requests, "read_metrics", self.metrics)
        monkeypatch.setattr(traffic_meter, "interface_counters", lambda _: self.packets)
        monkeypatch.setattr(traffic_meter, "_inbound", lambda _: self.connections)
        monkeypatch.setattr(asyncio, "to_thread", AsyncMock(side_effect=self.call))
        running = [container(PROXY_SERVICE, flags_with(flags)), container("web")]
        self.meter = TrafficMeter(lambda: running, AsyncMock(), SystemClock())

    @staticmethod
    def call(function: Any, *args: Any, **options: Any) -> Any:
        return function(*args, **options)

    async def metrics(self, _netns: str) -> str:
        await asyncio.sleep(self.delay)
        self.readings += 1
        counter = f"traefik_service_requests_total{{{SERIES}}} {self.requests}"
        return f"traefik_config_reloads_total 1\n{counter}\n"

    async def report(self, after: float = 1.0) -> NodeTraffic:
        await asyncio.sleep(after)
        return await self.meter.report([Watched(service="web", connections=True)])


async def test_quiet_traefik_is_rarely_read_and_no_request_is_late(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = Node(monkeypatch)
    for _ in range(50):
        await node.report()
    assert node.readings == 2
    node.packets, node.requests = 1, 1
    assert (await node.report()).requests == {"web": 1}
    node.requests = 2  # counted after its last packet
    assert (await node.report()).requests == {"web": 2}


async def test_streams_of_two_managers_share_a_reading(monkeypatch: pytest.MonkeyPatch) -> None:
    node = Node(monkeypatch)
    await node.report()
    node.packets = 1
    await node.report(after=0.01)
    assert node.readings == 1


async def test_traefik_with_users_metrics_flags_is_unreadable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    report = await Node(monkeypatch, "--metrics.prometheus.entrypoint=local").report()
    assert (report.is_unreadable, report.lacks_sides) == (True, True)


async def test_only_lasting_connections_count(monkeypatch: pytest.MonkeyPatch) -> None:
    node, counts = Node(monkeypatch), []
    for node.connections in (["check1"], ["check2", "socket"], ["check3", "socket"], []):
        counts.append((await node.report()).connections.get("web", 0))
    assert counts == [0, 0, 1, 0]


async def test_slow_traefik_is_awaited_and_its_reading_is_dated_at_the_answer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = Node(monkeypatch)
    node.delay, node.requests = 8, 3
    report = await node.report()
    assert (report.requests, report.at) == ({"web": 3}, monotonic())


async def test_traefik_is_not_read_for_cpu_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    node = Node(monkeypatch)
    await node.meter.report([Watched(service="worker", cpu=True, requests=False)])
    assert not node.readings
