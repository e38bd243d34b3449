"""What a manager reports and alerts on while its store answers no reads or takes no writes."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from manager.monitoring.alerts.configuration import Configuration
from shoal.common.aio.concurrent import alongside
from shoal.common.engine_http.callers import acting_as
from shoal.model.api.alerts import ChannelSpec
from shoal.model.api.problems import NO_QUORUM, NO_WRITES, Problem
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from tests.builders import make_service
from tests.doubles.git_jobs import person
from tests.simulation.app_model.connections import serving_agent
from tests.simulation.virtual_time import VirtualClock
from tests.unit.manager.api.manager_api import MANAGER2, Manager, node_of, running_manager

pytestmark = pytest.mark.looptime

MANAGER3 = NodeID("m3" + "0" * 23)


@asynccontextmanager
async def three_managers(second: int | None = 200, third: int | None = 200) -> AsyncIterator:
    """The others answer a read of the store with these statuses; None for no connection."""
    statuses = {MANAGER2: second, MANAGER3: third}

    async def answer(node: NodeID, path: str, _headers: object) -> tuple[int, bytes]:
        return (statuses[node] if path.startswith("/nodes/") else 200), b"{}\n"

    async def connect(node: NodeID):
        if statuses.get(node, 200) is None:
            raise Unavailable("no route to host")
        return await serving_agent(answer)(node)

    async with running_manager(clock=VirtualClock()) as made:
        await made.create(node_of(MANAGER3, manager=True))
        made.agents.connect = connect
        yield made


async def of_store(made: Manager) -> list[Problem]:
    return [p for p in await made.problems.current() if p.id in (NO_QUORUM, NO_WRITES)]


async def hang(*_: object) -> None:
    await asyncio.Event().wait()


@pytest.mark.parametrize(
    ("others", "kind", "title"),
    [
        ((200, 200), "quorum-at-risk", "The etcd of manager m1 does not answer"),
        ((None, 200), "quorum-at-risk", "The etcd of manager m1 does not answer"),
        ((503, 503), "quorum-lost", "The managers have no quorum"),
        ((503, None), "quorum-lost", "The managers have no quorum"),
        ((None, None), "quorum-lost", "Manager m1 reaches no quorum"),
    ],
)
async def test_manager_with_a_silent_store_asks_the_others(others, kind, title) -> None:
    async with three_managers(*others) as made:
        await Configuration(made.operations, made.clock).set_channel(
            ChannelSpec(kind="webhook", url="http://a.test/t")
        )
        made.kv.reachable = False
        with acting_as(person("bob", "deployer", "blog")):
            (problem,) = await of_store(made)
        assert (problem.id, problem.kind, problem.title) == (NO_QUORUM, kind, title)
        assert problem.actions[0].command.endswith("systemctl restart shoal")
        async with alongside(made.run_row("leaderless alerts")):
            await asyncio.sleep(60)
        assert [alert.kind for alert in made.outside.alerts] == [kind] * (kind == "quorum-lost")


async def test_hanging_writes_are_a_problem_and_an_alert_until_they_end() -> None:
    async with three_managers() as made:
        await Configuration(made.operations, made.clock).set_channel(
            ChannelSpec(kind="webhook", url="http://a.test/t")
        )
        made.kv.txn = hang
        async with asyncio.timeout(6):
            (problem,) = await of_store(made)
        assert (problem.id, problem.severity) == (NO_WRITES, "critical")
        assert problem.actions[0].command.endswith("systemctl restart shoal")
        async with alongside(made.run_row("alerts")):
            await asyncio.sleep(60)
            del made.kv.txn
            await asyncio.sleep(60)
        sent = [alert.status for alert in made.outside.alerts if alert.cause == NO_WRITES]
        assert (sent, await of_store(made)) == (["firing", "resolved"], [])


async def test_store_that_fails_for_seconds_or_stores_other_writes_is_no_problem() -> None:
    async with three_managers() as made:
        made.etcd.faults.lost_request = 1.0
        asyncio.get_running_loop().call_later(3, setattr, made.etcd.faults, "lost_request", 0)
        assert await made.operations.probe_write() is None
        probing = made.kv.txn
        made.kv.txn = lambda *txn: hang() if b"probe" in txn[1][0].key else probing(*txn)
        async with alongside(made.create(make_service())):
            assert await made.operations.probe_write() is None


async def test_test_writes_are_rare_and_make_no_revision() -> None:
    async with three_managers() as made:
        revision, txn, sent = made.etcd.state.revision, made.kv.txn, []
        made.kv.txn = lambda *given: sent.append(given) or txn(*given)
        for _ in range(20):
            assert await of_store(made) == []
            await asyncio.sleep(3)
        assert (len(sent), made.etcd.state.revision) == (2, revision)
