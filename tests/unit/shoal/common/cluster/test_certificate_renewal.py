"""When a node renews its certificate while a clock is wrong."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta
from pathlib import Path
from unittest.mock import Mock

import pytest

from manager.ca.authority import DEFAULT_LIFETIME, Subject
from shoal.common.cluster.certificate_renewal import IssuedCertificate, RenewalLoop, is_valid_at
from shoal.common.pki.certificates import Role
from shoal.common.pki.identity import CurrentIdentity, IdentityStore
from shoal.model.errors import Unavailable
from tests.unit.shoal.common.trusted import FixedClock, Trust

pytestmark = pytest.mark.looptime
DAY = timedelta(days=1)


class Node:
    """A node with its own clock, whose manager signs with the right time."""

    def __init__(self, directory: Path, signed_ahead: timedelta) -> None:
        self.trust = trust = Trust()
        self.clock, self.requests, self.is_reachable = FixedClock(trust.now), 0, True
        identity = trust.identity(signed=trust.now + signed_ahead, lifetime=DEFAULT_LIFETIME)
        self.current, store = CurrentIdentity(identity), IdentityStore(directory)
        self.loop = RenewalLoop(self.current, store, self._sign, self.clock, random.Random(1))

    async def _sign(self, csr_pem: bytes) -> IssuedCertificate:
        self.requests += 1
        if not self.is_reachable:
            raise Unavailable("no manager")
        authority = self.trust.authority
        subject = Subject(node_id="n1", role=Role.MANAGER, cluster_id="c1")
        certificate = authority.sign(csr_pem, subject, self.trust.now)
        return IssuedCertificate(certificate_pem=certificate, roots_pem=authority.roots_pem)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async with asyncio.TaskGroup() as group:
            group.create_task(self.loop.run(), name="renewal")
            yield
            group.cancel()


async def test_certificate_from_the_future_is_retried_often_until_renewed(tmp_path) -> None:
    node = Node(tmp_path, 200 * DAY)
    node.is_reachable, first = False, node.current.get()
    async with node.running():
        await asyncio.sleep(600)
        assert node.requests >= 40
        node.is_reachable = True
        assert is_valid_at(await node.current.changed(first), node.clock.now())


@pytest.mark.parametrize("days", [80, -2])
async def test_node_with_a_wrong_clock_does_not_renew_without_pause(tmp_path, days) -> None:
    node = Node(tmp_path, timedelta())
    node.clock.time += days * DAY
    first = node.current.get()
    async with node.running():
        await node.current.changed(first)
        await asyncio.sleep(600)
    assert node.requests == 1


async def test_retries_end_when_the_clock_is_right_again(tmp_path) -> None:
    node = Node(tmp_path, timedelta())
    node.is_reachable = False
    node.clock.time += 200 * DAY
    async with node.running():
        await asyncio.sleep(60)
        node.clock.time, before = node.trust.now, node.requests
        node.loop.check_now()
        await asyncio.sleep(60)
    assert node.requests == before > 0


async def test_forced_renewal_is_not_lost_with_a_failed_run(tmp_path, monkeypatch) -> None:
    node = Node(tmp_path, timedelta())
    first = node.current.get()
    node.loop.force()
    with monkeypatch.context() as patch:
        patch.setattr(IdentityStore, "save", Mock(side_effect=RuntimeError("no thread")))
        with pytest.raises(RuntimeError):
            await node.loop.run()
    async with node.running(), asyncio.timeout(3600):
        assert await node.current.changed(first) is not first
