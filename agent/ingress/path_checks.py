"""Checks each step of a visitor's request: a node's ports, its Traefik, and the tasks.

No program sees these checks; `half_open` explains why. The managers make problems of the
results, because they know which nodes and tasks should be reachable.
"""

import asyncio
import os
import random
import socket
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import NoReturn

import msgspec

from agent.ingress.check_history import Check, CheckHistory
from agent.ingress.silent_servers import task_servers
from agent.network.connections.half_open import Answer, Target, probe_ports
from agent.network.desired_state import GatewayNetwork
from agent.network.link_plan import gateway_of
from agent.network.peer_probe import neighbours
from shoal.common.aio.concurrent import run_all
from shoal.common.aio.stalls import awake_time
from shoal.common.clock import Clock
from shoal.model.api.node_checks.ingress_checks import IngressReport, PathPart
from shoal.model.ingress.delivery import Routing
from shoal.model.ingress.domain_label import INGRESS_PORTS

PAUSE_SECONDS, _PAUSE_AFTER_FAILURE_SECONDS = 15.0, 3.0
WEB_PORTS = tuple(port for protocol, port in INGRESS_PORTS if protocol == "tcp")
_PEERS_ON_EACH_SIDE = 2


class ServingProxy(msgspec.Struct, frozen=True, kw_only=True):
    """The Traefik that gets this node's connections, and the routes that it should have."""

    pid: int
    routing: Routing | None
    is_silent: bool = False
    has_old_routes: bool = False


class Ingress(msgspec.Struct, frozen=True, kw_only=True):
    """What this node knows of the ingress.

    Attributes:
        is_published: ports 80 and 443 have a task somewhere in the cluster.
        silent_nodes: the nodes that do not answer at all, which is a problem of its own.
    """

    network: GatewayNetwork
    proxy: ServingProxy | None
    is_published: bool
    silent_nodes: Collection[str] = ()


class PathChecks:
    """Runs the checks in rounds. `ingress` returns None outside a cluster."""

    def __init__(self, ingress: Callable[[], Ingress | None], clock: Clock) -> None:
        self._ingress = ingress
        self._clock = clock
        self._history = CheckHistory()
        self._tasks: tuple[Routing | None, Mapping[Check, Target]] = (None, {})
        self.report = IngressReport()

    async def run(self) -> NoReturn:
        while True:
            is_failing = self._history.has_failures
            await asyncio.sleep(_PAUSE_AFTER_FAILURE_SECONDS if is_failing else PAUSE_SECONDS)
            await self.check()

    async def check(self) -> None:
        """Run one round, and update `report`."""
        ingress = self._ingress()
        proxy = ingress.proxy if ingress else None
        from_host = dict(_peer_ports(ingress)) if ingress and ingress.is_published else {}
        from_proxy: dict[Check, Target] = {}
        answers: dict[Check, Answer] = {}
        if ingress and proxy:
            address = _own_address(ingress.network)
            from_proxy = {
                Check(PathPart.PORT, port=port): (address, port) for port in WEB_PORTS
            }
            from_proxy |= self._task_ports(proxy.routing)
            states = {PathPart.TRAEFIK: proxy.is_silent, PathPart.ROUTES: proxy.has_old_routes}
            answers = {
                Check(s): Answer.NONE if bad else Answer.OPEN for s, bad in states.items()
            }
        due = self._history.next_round([*from_host, *from_proxy, *answers])
        began, timestamp = awake_time(), self._clock.now()
        work = [_probe(from_host, None)] if from_host else []
        if proxy:
            work.append(
                _probe_from(proxy.pid, {c: from_proxy[c] for c in due if c in from_proxy})
            )
        for found in await run_all(work):
            answers |= found
        self._history.add(answers, began, timestamp)
        self.report = self._history.report()

    def _task_ports(self, routing: Routing | None) -> Mapping[Check, Target]:
        """Return the tasks in random order, so that nodes check different ones at a time."""
        if self._tasks[0] != routing:
            targets = [target for _, target in task_servers(routing)] if routing else []
            random.shuffle(targets)
            self._tasks = routing, {Check(PathPart.TASK, *t): t for t in targets}
        return self._tasks[1]


def _peer_ports(ingress: Ingress) -> Iterator[tuple[Check, Target]]:
    """Only another machine's packets take a node's link and the firewall rules for it."""
    ring = neighbours(ingress.network)
    for peer in (*ring[:_PEERS_ON_EACH_SIDE], *ring[-_PEERS_ON_EACH_SIDE:]):
        for port in WEB_PORTS if peer.node not in ingress.silent_nodes else ():
            yield Check(PathPart.PEER, peer.node, port), (peer.underlay, port)


def _own_address(network: GatewayNetwork) -> str:
    """Return the node's IP address; behind 1:1 NAT, one that the host itself has."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as route:
        is_routed = route.connect_ex((network.underlay, WEB_PORTS[0])) == 0
        is_own = is_routed and route.getsockname()[0] == network.underlay
    return network.underlay if is_own else gateway_of(network.subnet)


async def _probe_from(pid: int, targets: Mapping[Check, Target]) -> dict[Check, Answer]:
    try:
        namespace = os.open(f"/proc/{pid}/ns/net", os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError, ProcessLookupError:  # Traefik has exited
        return dict.fromkeys(targets, Answer.NONE)
    try:
        return await _probe(targets, namespace)
    finally:
        os.close(namespace)


async def _probe(targets: Mapping[Check, Target], namespace: int | None) -> dict[Check, Answer]:
    answers = await probe_ports(list(dict.fromkeys(targets.values())), namespace)
    return {check: answers[target] for check, target in targets.items()}
