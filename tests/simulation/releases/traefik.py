"""A host's Traefik: it sends requests where the configuration that its agent received says."""

import random
from collections import Counter, defaultdict
from collections.abc import Callable
from functools import lru_cache

import msgspec

from shoal.model.ids import NodeID, ServiceID
from shoal.model.ingress.delivery import ROUTING_ID, Routing
from shoal.model.ingress.probes import probe_path
from shoal.model.ingress.traefik_source import is_proxy
from shoal.model.traffic import Side, Sides, Totals
from tests.simulation.hosts import Host
from tests.simulation.releases.seen import HELD, Miss, Reply

NO_SERVER, NO_ROUTE = Reply(503, miss=Miss.NO_SERVER), Reply(404, miss=Miss.NO_ROUTE)
Answer = Callable[[NodeID, str, int], Reply]
"""Sends a request from a node to an IP address and port. The status is 502 if none accepts."""
_ATTEMPTS = 4
"""Those of the middleware `retry`, which goes on to the next task after a refusal."""


@lru_cache(maxsize=16)
def _decoded(data: bytes) -> Routing:
    return msgspec.json.decode(data, type=Routing)


class Traefik:
    """It outlives its agent, and then keeps its last configuration. No client keeps cookies.

    Attributes:
        requests: by service name.
        sides: by service name and canary.
        waking: the services whose requests the agent holds.
    """

    def __init__(self, host: Host, answer: Answer, rng: random.Random) -> None:
        self.routing = Routing(on=False)
        self.requests: Counter[str] = Counter()
        self.sides: dict[str, dict[str, Sides]] = defaultdict(dict)
        self.waking: dict[ServiceID, None] = {}
        self._host = host
        self._answer = answer
        self._rng = rng

    @property
    def runs(self) -> bool:
        return any(
            container.runs and is_proxy(container.task.service_name, container.task.container)
            for container in self._host.containers.containers.values()
        )

    def reload(self) -> None:
        if payload := self._host.assignments.secrets.get(ROUTING_ID):
            self.routing = _decoded(payload.data)

    def request(self, domain: str, *, is_read: bool) -> Reply:
        routers = self.routing.http.get("routers", {})
        for name, router in sorted(routers.items(), key=lambda r: -r[1].get("priority", 0)):
            if f"Host(`{domain}`)" not in router["rule"] or "@" in router.get("service", ""):
                continue
            children = [
                child for child in routers.values() if child.get("parentRefs") == [name]
            ]
            for child in sorted(children, key=lambda child: -child["priority"]):
                if child["rule"].startswith(("PathRegexp", "(Method")[: 1 + is_read]):
                    return self._send(child["service"], is_read)
            return self._send(router["service"], is_read)
        return NO_ROUTE

    def probe(self, service: str, side: str) -> int | None:
        """Return the status of a probe; None if its route is not loaded."""
        for router in self.routing.http.get("routers", {}).values():
            if probe_path(service, side) in router["rule"]:
                return self._send(router["service"], is_read=True).status
        return None

    def _send(self, name: str, is_read: bool) -> Reply:
        service = self.routing.http["services"][name]
        if weighted := service.get("weighted"):
            weights = [child.get("weight", 1) for child in weighted["services"]]
            return self._send(
                self._rng.choices(weighted["services"], weights)[0]["name"], is_read
            )
        if failover := service.get("failover"):
            reply = self._send(failover["service"], is_read)
            low, _, high = failover["errors"]["status"][0].partition("-")
            has_failed = int(low) <= reply.status <= int(high or low)
            return self._send(failover["fallback"], is_read) if has_failed else reply
        if servers := service["loadBalancer"].get("servers"):
            reply = self._forward(servers)
            if reply.status != HELD:
                self._count(name, is_read, reply.status)
            return reply
        if name in self.routing.wakes and self._host.agent is not None:
            self.waking[self.routing.wakes[name]] = None
        is_held = name in self.routing.held and self._host.agent is not None
        return Reply(HELD) if is_held else NO_SERVER

    def _forward(self, servers: list[dict]) -> Reply:
        for server in self._rng.sample(servers, min(len(servers), _ATTEMPTS)):
            address, _, port = server["url"].partition("://")[2].partition(":")
            if (reply := self._answer(self._host.node, address, int(port))).status != 502:
                break
        return reply

    def _count(self, backend: str, is_read: bool, status: int) -> None:
        if backend.startswith("probe!"):
            return
        service = backend.rpartition(".")[2]
        side, _, rest = backend.partition("!")
        self.requests[service] += side != "again"
        if rest:
            has_failed = status >= 500
            one = Totals(requests=1, failed=has_failed, durations=(int(not has_failed),))
            counted = Sides(**{side: Side(reads=one) if is_read else Side(writes=one)})
            canary = rest.partition("!")[0]
            self.sides[service][canary] = self.sides[service].get(canary, Sides()) + counted
