"""A leader's certificate controllers, with a movable clock and an ingress node."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from datetime import datetime, timedelta
from typing import override

from aiohttp import web
from msgspec.structs import replace

from manager.ingress.certificates.challenge_check import ChallengeCheck, Resolve
from manager.ingress.certificates.delivery import certificate_delivery
from manager.ingress.certificates.inventory import Inventory
from manager.ingress.certificates.issuer import Issuer
from manager.ingress.certificates.ordering import Checks
from manager.ingress.certificates.renewal_info import RenewalInfoPoller
from manager.ingress.certificates.status import status_of
from manager.ingress.dns.challenges import ZoneCheck
from manager.ingress.dns.controller import DnsRecords
from manager.ingress.dns.outside import DnsOutside
from manager.orchestration.controller_runner import Context, Reconcile
from manager.store import keys
from manager.store.codec import encode
from manager.store.kv import DeleteRange, Put
from shoal.common.clock import SystemClock
from shoal.model.changes import Update
from shoal.model.ids import NodeID
from shoal.model.ingress.certificates import (
    CertificateDelivery,
    CertificateOrder,
    CertificateStatus,
    Source,
)
from shoal.model.ingress.settings import IngressSettings
from shoal.model.objects import NodeDescription, NodeReport, Object
from tests.controllers import run_controller
from tests.unit.manager.api.manager_api import HOSTNAMES, Manager
from tests.unit.manager.store.simulated_store import elect

HTTP_PORT = 15002


def resolving_to(*addresses: str) -> Resolve:
    async def resolve(_: str) -> set[str]:
        return set(addresses)

    return resolve


async def _responds(_address: str) -> str:
    return "404"


class MovableClock(SystemClock):
    offset = timedelta()

    @override
    def now(self) -> datetime:
        return super().now() + self.offset


class Leader:
    """With `hides_from_authority`, the CA's challenge requests get a 404."""

    def __init__(self, manager: Manager) -> None:
        self.manager = manager
        self.memory = manager.memory
        self.clock = MovableClock()
        self.check = ChallengeCheck(self.memory, HTTP_PORT, 0, resolving_to())
        self.hides_from_authority = False
        self.dns = DnsOutside()

    @property
    def checks(self) -> Checks:
        return Checks(self.check, ZoneCheck(self.memory, self.dns, self.manager.sealer))

    async def new_epoch(self) -> int:
        await self.manager.kv.txn((), (DeleteRange(keys.LEADER_KEY),))
        epoch = await elect(self.manager.kv, "m1")
        await self.memory.wait_for(epoch)
        return epoch

    @contextlib.asynccontextmanager
    async def leading(self) -> AsyncIterator[None]:
        memory, sealer, clock = self.memory, self.manager.sealer, self.clock
        controllers: dict[str, Callable[[Context], Reconcile]] = {
            "certificates": lambda c: (
                Issuer(memory, c.commit, c.jobs, self.checks, sealer, clock).reconcile
            ),
            "certificate renewal info": lambda c: (
                RenewalInfoPoller(memory, c.commit, sealer, clock).reconcile
            ),
            "DNS records": lambda c: (
                DnsRecords(memory, c, self.dns, _responds, sealer, clock).reconcile
            ),
        }
        epoch = await self.new_epoch()
        async with asyncio.TaskGroup() as group:
            running = [
                group.create_task(run_controller(name, self.manager.kv, memory, build, epoch))
                for name, build in controllers.items()
            ]
            yield
            for task in running:
                task.cancel()

    async def answer(self, request: web.BaseRequest) -> web.Response:
        response = self.delivery().challenges.get(request.url.name)
        hidden = self.hides_from_authority and "Pebble" in request.headers["User-Agent"]
        return web.Response(status=404 if hidden or not response else 200, text=response)

    async def move_host(self, node: NodeID, address: str) -> None:
        report = NodeReport(description=NodeDescription(hostname=HOSTNAMES[node]), addr=address)
        put = Put(keys.describe_key(node).encode(), encode(report))
        await self.memory.wait_for((await self.manager.kv.txn((), (put,))).revision)

    async def configure(self, **fields: str) -> None:
        (settings,) = self.memory.all_keyed(IngressSettings)
        await self.manager.write(
            Update(replace(settings, spec=replace(settings.spec, **fields)))
        )

    async def jump_to(self, moment: datetime) -> None:
        self.clock.offset += max(moment - self.clock.now(), timedelta())
        await self.configure()  # wakes the leader

    async def until(self, condition: Callable[[], object]) -> None:
        with self.memory.woken_by(Object) as woken, contextlib.suppress(TimeoutError):
            async with asyncio.timeout(60):
                while not condition():
                    woken.clear()
                    await woken.wait()
        assert condition(), self.memory.all_keyed(CertificateOrder)

    async def issued(self, name: str) -> None:
        await self.until(lambda: self.status(name).source is Source.ACME)

    async def failed(self, name: str, times: int = 1) -> datetime:
        """Wait for that many failures in a row, and return the time of the next try."""

        def failures() -> int:
            order = self.memory.keyed(CertificateOrder, name)
            return order.failures + order.failed_checks if order is not None else 0

        await self.until(lambda: failures() >= times)
        retry_at = self.status(name).retry_at
        assert retry_at is not None
        return retry_at

    def status(self, name: str) -> CertificateStatus:
        return status_of(Inventory(self.memory), name, self.clock.now())

    def delivery(self) -> CertificateDelivery:
        return certificate_delivery(self.memory, self.manager.sealer)
