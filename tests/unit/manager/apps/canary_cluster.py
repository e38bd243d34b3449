"""An `AppCluster` with the ingress, the controller of canaries, and simulated visitors."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from msgspec.structs import replace

from manager.apps.commands.canary_decisions import CanaryDecider
from manager.apps.rollout.canary.controller import Canaries, CanaryTools
from manager.apps.rollout.following import Follower
from manager.ingress.traefik_service import CAPABLE_LABEL
from manager.store import keys
from manager.store.codec import encode
from manager.store.kv import Put
from shoal.common.this_release import OWN_RELEASE
from shoal.model.api.apps.deploys import DeployEvent, Verdict
from shoal.model.canary.records import Canary
from shoal.model.defaults import image_of
from shoal.model.ids import NodeID, ServiceID
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.probes import ProbeStatuses, Version
from shoal.model.logs.search import LogEntry, LogPage
from shoal.model.objects import EngineDescription, NodeReport, Service
from shoal.model.spec.service import ServiceSpec
from shoal.model.traffic import Side, Sides, Totals, Traffic, Watched
from tests.controllers import run_controller
from tests.polling import until
from tests.unit.manager.api.manager_api import Manager
from tests.unit.manager.apps.app_cluster import APP, AppCluster, simulated

LOG_LINE = "no such table: orders"
ROUTE_SECONDS = 5


def web(image: str, domain: str = "shop.test", **more: Any) -> dict[str, Any]:
    """Return a routed service with two replicas."""
    return {"image": image, "x-shoal-domain": f"{domain}:80", "deploy": {"replicas": 2}, **more}


class CanaryCluster:
    """Visitors send `rate` GETs a second. Half fail on a version while `is_bad` says so."""

    def __init__(self, shop: AppCluster, group: asyncio.TaskGroup) -> None:
        self.shop = shop
        self.memory = shop.memory
        self.rate = 100
        self.log_seconds = 0
        self.is_bad: Callable[[ServiceSpec], bool] = lambda spec: image_of(spec).startswith(
            "bad"
        )
        self.status_of: Callable[[Version], int] = lambda _: 200
        self.writes: list[Canary] = []
        self._sides: dict[str, Sides] = {}
        self.group = group
        self._leader: list[asyncio.Task[None]] = []

    def elect(self) -> None:
        """Replace the controllers, as a new leader does."""
        manager, operations = self.shop.manager, self.shop.manager.operations
        tools = CanaryTools(
            operations=operations,
            clock=manager.clock,
            read_traffic=self._read,
            probe=self._probe,
            await_routes=lambda _: asyncio.sleep(ROUTE_SECONDS, []),
            ask_agent=self._answer,
        )

        def build(context):
            return Canaries(tools, context.jobs).reconcile

        self.resign()
        self._leader = [
            self.group.create_task(manager.run_rollouts()),
            self.group.create_task(run_controller("canaries", manager.kv, self.memory, build)),
        ]

    def resign(self) -> None:
        for task in (self.shop.manager.leading, *self._leader):
            task.cancel()

    def canary(self, name: str = "web") -> Canary:
        found = self.memory.keyed(Canary, self.shop.service(name).id)
        assert found is not None
        return found

    def names(self) -> set[str]:
        """Return the services that exist, without the ingress."""
        return set(self.shop.images()) - {"shoal-ingress"}

    async def until(self, holds: Callable[[], object]) -> None:
        await until(holds, seconds=600, pause=0.25)

    async def decide(self, verb: str, version: int = 0) -> Verdict:
        manager, events = self.shop.manager, list[DeployEvent]()
        decider = CanaryDecider(manager.operations, manager.clock.now(), APP, version, {})
        number = await getattr(decider, verb)()

        async def send(event: DeployEvent) -> None:
            events.append(event)

        await Follower(manager.operations, self.shop.answer, APP, number).run(send)
        assert events[-1].verdict is not None
        return events[-1].verdict

    async def visit(self) -> None:
        while True:
            await asyncio.sleep(1)
            for canary in self.memory.all_keyed(Canary):
                if canary.is_routed and (candidate := self.memory.service(canary.candidate)):
                    new = self.rate * canary.share // 100
                    failed = new // 2 * self.is_bad(candidate.spec)
                    self._sides[candidate.id] = self._sides.get(candidate.id, Sides()) + Sides(
                        old=_reads(self.rate - new),
                        new=_reads(new, failed),
                        again=_reads(failed),
                    )

    def _read(self, watched: Watched) -> Traffic:
        return Traffic(sides=self._sides.get(ServiceID(watched.canary), Sides()))

    async def _probe(self, service: Service, *, new: int, old: int) -> ProbeStatuses:
        return ProbeStatuses(
            new=(self.status_of("new"),) * new, old=(self.status_of("old"),) * old
        )

    async def _answer(
        self, node: NodeID, path: str, headers: Mapping[str, str]
    ) -> tuple[int, bytes]:
        if not path.startswith("/shoal/v1/host/logs"):
            return await self.shop.answer(node, path, headers)
        await asyncio.sleep(self.log_seconds)
        line = LogEntry(time="", task="", host="", stream="stderr", level="", text=LOG_LINE)
        return 200, encode(LogPage(lines=(line,)))


def _reads(requests: int, failed: int = 0) -> Side:
    return Side(reads=Totals(requests=requests, failed=failed, durations=(requests - failed,)))


async def report_ingress_label(manager: Manager) -> None:
    """Let all nodes report that they can run the ingress."""
    for node in list(manager.memory.nodes()):
        engine = EngineDescription(labels={CAPABLE_LABEL: "true"}, plugins=(OWN_RELEASE,))
        report = NodeReport(description=replace(node.description, engine=engine), addr="")
        await manager.kv.txn((), (Put(keys.describe_key(node.id).encode(), encode(report)),))
    await asyncio.sleep(1)


def await_no_certificates(manager: Manager) -> None:
    """Keep clients from waiting for certificates, since no issuer runs."""
    manager.operations.certificates.statuses = list


async def turn_on_ingress(manager: Manager) -> None:
    await report_ingress_label(manager)
    await manager.operations.ingress.turn_on(IngressSpec())


def with_canaries(test: Callable[[CanaryCluster], Awaitable[None]]) -> Callable[[], None]:
    """Run a test on a cluster of its own, in virtual time."""

    async def run(shop: AppCluster) -> None:
        manager = shop.manager
        await turn_on_ingress(manager)
        async with asyncio.TaskGroup() as group:
            cluster = CanaryCluster(shop, group)
            shop.memory.listen(
                lambda events: cluster.writes.extend(
                    event.after for event in events if isinstance(event.after, Canary)
                )
            )
            cluster.elect()
            visitors = group.create_task(cluster.visit())
            await test(cluster)
            visitors.cancel()
            cluster.resign()

    return simulated(run)
