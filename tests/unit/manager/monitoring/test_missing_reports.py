"""The list of problems is never empty while a node's report is missing."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from manager.monitoring import host_usages
from manager.monitoring.problem_watch import ProblemWatch
from shoal.model.api.problems import NO_REPORT, is_alerted
from tests.simulation.virtual_time import VirtualClock
from tests.unit.manager.api.manager_api import WORKER, running_manager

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
            status = {"old": 404, "fails": 500}.get(behavior, 200)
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


async def test_nodes_are_unreported_until_they_answer_also_without_the_route(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    answer_with(monkeypatch, "old")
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
