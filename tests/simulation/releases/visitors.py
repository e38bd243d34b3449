"""The load on the apps' domains, and the containers' answers to it."""

import asyncio
import random
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

from manager.cluster_objects.waking import Waker
from shoal.common.clock import monotonic
from shoal.model.errors import ClusterError
from shoal.model.ids import NodeID
from tests.polling import until
from tests.simulation.hosts import Host
from tests.simulation.managers import Manager
from tests.simulation.releases.programs import REFUSED, Programs
from tests.simulation.releases.seen import HELD, Miss, Reply, Visit
from tests.simulation.releases.traefik import NO_ROUTE, NO_SERVER, Traefik

TICK = 0.5
BAD = "bad"
"""The image that answers 500 to half of its requests."""
_INGRESS_HOLD = 30.0
"""How long the ingress lets a request wait for a task."""


class Visitors:
    """Sends requests through all running Traefiks, evenly. Every tenth is a POST.

    Attributes:
        rates: requests per second, by domain.
        statuses: the number of responses, by domain, whether it was a GET, and status.
        urls: the domains and published ports, such as `:8000`, whose visits are recorded. Each
            gets one request for each tick.
        removed: the nodes that the owner has taken out of the DNS.
    """

    def __init__(
        self,
        hosts: Mapping[NodeID, Host],
        managers: Mapping[NodeID, Manager],
        programs: Programs,
        rng: random.Random,
    ) -> None:
        self.urls: list[str] = []
        self.visits: list[Visit] = []
        self.removed: set[str] = set()
        self._programs = programs
        self.rates: dict[str, int] = {}
        self.statuses: Counter[tuple[str, bool, int]] = Counter()
        self.traefiks: dict[NodeID, Traefik] = {}
        self._hosts = hosts
        self._managers = managers
        self._rng = rng
        self._images: dict[str, str] = {}

    def add(self, host: Host) -> None:
        self.traefiks[host.node] = Traefik(host, self._answer, self._rng)

    async def run(self) -> None:
        """Run until cancelled."""
        async with asyncio.TaskGroup() as group:
            while True:
                await asyncio.sleep(TICK)
                self._send()
                nodes = self.nodes()
                for url in self.urls if nodes else ():
                    group.create_task(self._visit(self._rng.choice(nodes), url))
                for node, traefik in self.traefiks.items():
                    while traefik.waking:
                        group.create_task(self._wake(node, traefik.waking.popitem()[0]))

    def _send(self) -> None:
        self._images = {
            container.address: container.task.container.image
            for host in self._hosts.values()
            for container in host.containers.containers.values()
            if container.runs and not container.task.container.env
        }
        running = [traefik for traefik in self.traefiks.values() if traefik.runs]
        for traefik in running:
            traefik.reload()
        for domain, rate in self.rates.items():
            for _ in range(round(rate * TICK) if running else 0):
                is_read = self._rng.random() >= 0.1
                reply = self._rng.choice(running).request(domain, is_read=is_read)
                self.statuses[domain, is_read, reply.status] += 1

    def nodes(self) -> list[NodeID]:
        """Return the nodes to which the DNS sends visitors: those that run a Traefik."""
        running = (node for node, traefik in self.traefiks.items() if traefik.runs)
        return [node for node in running if node not in self.removed]

    async def _visit(self, node: NodeID, url: str) -> None:
        sent = monotonic()
        reply = await self.get(node, url)
        self.visits.append(Visit(url, node, sent, monotonic(), reply))

    async def get(self, node: NodeID, url: str) -> Reply:
        """Send a request to a node, and wait while it is held.

        A Traefik that has stopped gets no new routes. If one of its held requests fails, the
        reply names the service for which it has waited, and not a task of the outdated routes.
        """
        sent, held = monotonic(), Reply(HELD)

        def attempt() -> Reply:
            nonlocal held
            if url.startswith(":"):
                return self.through_mesh(node, int(url[1:]))
            self.traefiks[node].reload()
            reply = self.traefiks[node].request(url, is_read=True)
            if reply.status == HELD:
                held = reply
            elif held.name and not reply.is_ok and not self.traefiks[node].runs:
                return replace(held, status=502, miss=Miss.NO_TASK)
            is_late = reply == Reply(HELD) and monotonic() >= sent + _INGRESS_HOLD
            return NO_SERVER if is_late else reply

        return await until(attempt, lambda reply: reply.status != HELD, None, TICK)

    def through_mesh(self, node: NodeID, number: int) -> Reply:
        """Send a request to a published port, as the node's kernel forwards it."""
        ports = self._hosts[node].host_network.ingress.ports
        if (port := next((port for port in ports if port.published == number), None)) is None:
            return NO_ROUTE
        if not port.backends:
            return NO_SERVER
        backend = self._rng.choice(port.backends)
        return self._answer(node, backend.address, backend.port)

    def _answer(self, origin: NodeID, address: str, port: int) -> Reply:
        if (reply := self._programs.request(origin, address, port)) is not None:
            return reply
        if (image := self._images.get(address)) is None:
            return Reply(REFUSED, miss=Miss.GONE)
        return Reply(500 if image.startswith(BAD) and self._rng.random() < 0.5 else 200)

    async def _wake(self, node: NodeID, service: str) -> None:
        """Ask any manager, as an agent does. The next held request asks again."""
        if self._managers:
            manager = self._rng.choice(list(self._managers.values()))
            waker = Waker(manager.operations.writer, manager.memory, manager.clock)
            with suppress(ClusterError, TimeoutError):
                async with asyncio.timeout(5):
                    await waker.wake(node, service)
