"""The controller of DNS records, with nodes that a test breaks and a zone in memory."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

from msgspec.structs import replace

from manager.cluster_objects.ingress.dns_zones import DnsZones
from manager.ingress.dns.controller import DnsRecords
from manager.ingress.dns.settings import Access
from manager.ingress.dns.status import dns_status
from manager.ingress.dns.zone_edits import RecordSet
from manager.monitoring.problems.dns_records import dns_problems
from manager.store import keys
from manager.store.codec import encode
from manager.store.kv import DeleteRange, Put
from shoal.model.api.dns import NamesRequest, NameStatus
from shoal.model.api.problems import Problem
from shoal.model.changes import Create, Delete, Update
from shoal.model.ids import NodeID
from shoal.model.objects import NodeDescription, NodeReport, NodeSession, Task
from shoal.model.states import NodeState
from tests.controllers import run_controller
from tests.doubles.dns_provider import MemoryZone
from tests.simulation.virtual_time import VirtualClock
from tests.unit.manager.api.manager_api import ME, Manager, node_of, running_manager
from tests.unit.manager.ingress.certificates.builders import ingress_on

ZONE, WILDCARD = "example.com", "*.example.com"
FOREIGN = (
    RecordSet(ZONE, "MX", ("10 mail.example.com.",), 3600),
    RecordSet(f"mail.{ZONE}", "A", ("198.51.100.25",), 3600),
    RecordSet(f"theirs.{ZONE}", "A", ("198.51.100.9",), 60),
    RecordSet(f"_shoal.{ZONE}", "TXT", (f"name=theirs.{ZONE} cluster=b incarnation=1",), 60),
)


def ip(number: int) -> str:
    return f"203.0.113.{number}"


def ips(*numbers: int) -> set[str]:
    return set(map(ip, numbers))


def node_id(number: int) -> NodeID:
    return NodeID(f"n{number}")


class DnsCluster:
    """Node N has the address `ip(N)`. Port 80 of those in `overloaded` does not respond."""

    def __init__(self, manager: Manager) -> None:
        self.manager, self.memory = manager, manager.memory
        self.zone = MemoryZone(*FOREIGN)
        self.provider = manager.outside.dns
        self.provider.zone = self.zone
        self.overloaded: set[str] = set()
        writer = manager.operations.writer
        self.admin = DnsZones(writer, self.memory, self.provider, manager.sealer, manager.clock)
        self._leading: asyncio.Task[None] | None = None

    async def new_leader(self) -> None:
        await self.stop()
        sealer, clock = self.manager.sealer, self.manager.clock
        self._leading = asyncio.get_running_loop().create_task(
            run_controller(
                "DNS records",
                self.manager.kv,
                self.memory,
                lambda c: (
                    DnsRecords(
                        self.memory, c, self.provider, self._ask, sealer, clock
                    ).reconcile
                ),
            )
        )

    async def stop(self) -> None:
        if self._leading is not None:
            self._leading.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._leading

    async def _ask(self, address: str) -> str:
        await asyncio.sleep(3 if address in self.overloaded else 0.01)
        return "" if address in self.overloaded else "404"

    async def _put(self, key: str, value: object | None) -> None:
        write = DeleteRange(key.encode()) if value is None else Put(key.encode(), encode(value))
        await self.memory.wait_for((await self.manager.kv.txn((), (write,))).revision)

    async def add_nodes(self, count: int) -> None:
        await self.manager.write(*map(Delete, self.memory.nodes()))
        for number in range(1, count + 1):
            await self.manager.create(node_of(node_id(number)))
            await self.move(number, ip(number))
            await self.set_up(number, is_up=True)

    async def turn_ingress_on(self) -> None:
        for made in ingress_on(*(node.id for node in self.memory.nodes())):
            await self.manager.write(Create(replace(made, guard=0)))
            if isinstance(made, Task):
                await self._put(keys.status_key(made.id), made.status)

    async def move(self, number: int, address: str) -> None:
        report = NodeReport(description=NodeDescription(hostname=f"n{number}"), addr=address)
        await self._put(keys.describe_key(node_id(number)), report)

    async def set_up(self, number: int, *, is_up: bool) -> None:
        session = NodeSession(manager=ME, session="s") if is_up else None
        await self._put(keys.session_key(node_id(number)), session)
        await self.change(
            number,
            state=NodeState.READY if is_up else NodeState.DOWN,
            down_since=None if is_up else self.manager.clock.now(),
        )

    async def change(self, number: int, **fields: Any) -> None:
        await self.manager.write(Update(replace(self.memory.node(node_id(number)), **fields)))

    async def connect(self, provider: str = "hetzner", zone: str = ZONE) -> None:
        await self.admin.connect(
            Access(zone=zone, provider=provider, server="", credential="t")
        )

    async def add(self, *names: str, **fields: Any) -> None:
        await self.admin.add(NamesRequest(names=names, **fields))

    async def after(self, seconds: float, name: str = ZONE) -> set[str]:
        await asyncio.sleep(seconds)
        return self.zone.resolve(name)

    def status(self, name: str = ZONE) -> NameStatus:
        (found,) = (n for n in dns_status(self.memory).zones[0].names if n.name == name)
        return found

    def problems(self) -> list[Problem]:
        return list(dns_problems(self.memory))


@contextlib.asynccontextmanager
async def dns_cluster(nodes: int = 3, *, is_set_up: bool = True) -> AsyncIterator[DnsCluster]:
    """With `is_set_up`, the zone and its wildcard have been published for two minutes."""
    async with running_manager(clock=VirtualClock()) as manager:
        cluster = DnsCluster(manager)
        await cluster.add_nodes(nodes)
        await cluster.new_leader()
        try:
            if is_set_up:
                await cluster.turn_ingress_on()
                await cluster.connect()
                await cluster.add(ZONE, WILDCARD)
                await asyncio.sleep(120)
            yield cluster
        finally:
            await cluster.stop()
