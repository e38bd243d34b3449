"""The list of problems is never empty while a node's report is missing."""

import asyncio
from contextlib import asynccontextmanager
from datetime import timedelta
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from manager.monitoring import host_usages
from manager.monitoring.alerts.notifier import ROUND_SECONDS
from manager.monitoring.alerts.rules import Tracker, settings_of, unknown_causes
from manager.monitoring.problem_watch import ProblemWatch
from manager.store.codec import encode
from manager.store.keys import session_key
from manager.store.kv import DeleteRange, Put
from shoal.common.aio.concurrent import alongside
from shoal.model.api.problems import NO_REPORT, is_alerted
from shoal.model.changes import Update
from shoal.model.objects import NodeSession
from tests.simulation.virtual_time import VirtualClock
from tests.unit.manager.api.manager_api import ME, WORKER, running_manager

pytestmark = pytest.mark.looptime


def answer_with(monkeypatch: pytest.MonkeyPatch, worker: str) -> None:
    def client(_, node):
        behavior = worker if node == WORKER else "reports"

        async def lines():
            if behavior == "breaks":
                raise ConnectionResetError
            if behavior == "reports":
                yield b"{}"

        @asynccontextmanager
        async def send(_):
            await asyncio.sleep(3600 if behavior == "hangs" else 0)
            status = 500 if behavior == "fails" else 200
            yield SimpleNamespace(status=status, lines=lines)

        return SimpleNamespace(send=send)

    monkeypatch.setattr(host_usages, "agent_client", client)


async def of_nodes(found) -> list[tuple[str, tuple[str, ...], bool]]:
    problems = [problem for problem in await found if problem.kind == "node-unreachable"]
    return [(problem.id, problem.hosts, is_alerted(problem)) for problem in problems]


@pytest.mark.parametrize("behavior", ["hangs", "fails", "breaks", "sends nothing"])
async def test_node_without_a_report_is_named_at_once_and_alerted_later(
    behavior: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    answer_with(monkeypatch, behavior)
    async with running_manager(clock=VirtualClock()) as made:
        watch = ProblemWatch(made.operations, made.agents, made.clock)
        assert await of_nodes(watch.current()) == [(NO_REPORT, ("w1",), False)]
        await asyncio.sleep(30)
        assert await of_nodes(watch.current()) == [(f"unreachable/{WORKER}", ("w1",), True)]
        answer_with(monkeypatch, "reports")
        await asyncio.sleep(30)
        assert await of_nodes(watch.current()) == []


async def test_silent_node_is_asked_again_soon(monkeypatch: pytest.MonkeyPatch) -> None:
    answer_with(monkeypatch, "fails")
    async with running_manager(clock=VirtualClock()) as made:
        watch = ProblemWatch(made.operations, made.agents, made.clock)
        assert await of_nodes(watch.current())
        answer_with(monkeypatch, "reports")
        await asyncio.sleep(10)
        assert await of_nodes(watch.current()) == []


async def test_nodes_are_unreported_until_they_answer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    answer_with(monkeypatch, "reports")
    async with running_manager(clock=VirtualClock()) as made:
        watch = ProblemWatch(made.operations, made.agents, made.clock)
        assert await of_nodes(watch.look()) == [(NO_REPORT, ("m1", "m2", "w1"), False)]
        assert await of_nodes(watch.current()) == []


async def test_leader_of_one_second_is_not_held_up_by_a_hung_node_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    answer_with(monkeypatch, "hangs")
    async with running_manager(clock=VirtualClock()) as made:
        watch = ProblemWatch(made.operations, made.agents, made.clock)
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(1):
                await watch.current()
        async with asyncio.timeout(1):
            assert await of_nodes(watch.current()) == [(NO_REPORT, ("w1",), False)]


@pytest.mark.parametrize("first_absence", range(35, 47))
async def test_two_quick_restarts_of_a_node_send_no_alert(
    first_absence: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The length of the first absence decides where the regular polls fall."""
    async with running_manager(clock=VirtualClock()) as made:
        phases = [
            (30, "first", "reports"),
            (first_absence, None, "fails"),
            (5, "second", "reports"),
            (8, None, "fails"),
            (30, "third", "reports"),
        ]
        assert await alerts_during(made, monkeypatch, phases) == []


async def test_node_that_stays_silent_in_each_new_session_is_alerted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async with running_manager(clock=VirtualClock()) as made:
        sessions = [(6, f"session{number}", "fails") for number in range(10)]
        assert await alerts_during(made, monkeypatch, sessions) == [f"unreachable/{WORKER}"]


async def set_session(made, name: str | None) -> None:
    key = session_key(WORKER).encode()
    change = (
        Put(key, encode(NodeSession(manager=ME, session=name))) if name else DeleteRange(key)
    )
    await made.memory.wait_for((await made.kv.txn((), (change,))).revision)
    lost_since = None if name else made.clock.now()
    await made.write(Update(replace(made.memory.node(WORKER), lost_since=lost_since)))


async def alerts_during(made, monkeypatch: pytest.MonkeyPatch, phases) -> list[str]:
    """Return the worker's alerts. A phase has its seconds, a session or None, and an answer."""
    watch, view = ProblemWatch(made.operations, made.agents, made.clock), made.operations.memory
    tracker, delay = Tracker((), lambda _: "alert"), timedelta(seconds=settings_of(view).delay)

    async def observe() -> None:
        while True:
            found = [p for p in await watch.current() if p.kind == "node-unreachable"]
            tracker.observe(found, made.clock.now(), delay, unknown_causes(view, found))
            await asyncio.sleep(ROUND_SECONDS)

    async with alongside(observe()):
        for seconds, name, behavior in phases:
            answer_with(monkeypatch, behavior)
            await set_session(made, name)
            await asyncio.sleep(seconds)
    return [alert.cause for alert in tracker.alerts.values()]
