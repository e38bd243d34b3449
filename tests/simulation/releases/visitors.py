"""The load on the apps' domains, and the containers' answers to it."""

import asyncio
import random
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress

from manager.operations.waking import Waker
from shoal.model.errors import ClusterError
from shoal.model.ids import NodeID
from tests.simulation.hosts import Host
from tests.simulation.managers import Manager
from tests.simulation.releases.traefik import Traefik

TICK = 0.5
BAD = "bad"
"""The image that answers 500 to half of its requests."""


class Visitors:
    """Sends requests through all running Traefiks, evenly. Every tenth is a POST.

    Attributes:
        rates: requests per second, by domain.
        statuses: the number of responses, by domain, whether it was a GET, and status.
    """

    def __init__(
        self,
        hosts: Mapping[NodeID, Host],
        managers: Mapping[NodeID, Manager],
        rng: random.Random,
    ) -> None:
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
                for node, traefik in self.traefiks.items():
                    while traefik.waking:
                        group.create_task(self._wake(node, traefik.waking.popitem()[0]))

    def _send(self) -> None:
        self._images = {
            container.address: container.task.container.image
            for host in self._hosts.values()
            for container in host.containers.containers.values()
            if container.runs
        }
        running = [traefik for traefik in self.traefiks.values() if traefik.runs]
        for traefik in running:
            traefik.reload()
        for domain, rate in self.rates.items():
            for _ in range(round(rate * TICK) if running else 0):
                is_read = self._rng.random() >= 0.1
                status = self._rng.choice(running).request(domain, is_read=is_read)
                self.statuses[domain, is_read, status] += 1

    def _answer(self, address: str) -> int:
        if (image := self._images.get(address)) is None:
            return 502
        return 500 if image.startswith(BAD) and self._rng.random() < 0.5 else 200

    async def _wake(self, node: NodeID, service: str) -> None:
        """Ask any manager, as an agent does. The next held request asks again."""
        if self._managers:
            manager = self._rng.choice(list(self._managers.values()))
            waker = Waker(manager.operations.writer, manager.memory, manager.clock)
            with suppress(ClusterError, TimeoutError):
                async with asyncio.timeout(5):
                    await waker.wake(node, service)
