"""Which differences to the managers' clocks count as this host's wrong clock."""

import asyncio
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from agent.cluster import clock_watch
from agent.cluster.clock_watch import ClockWatch, judge
from shoal.common.clock import monotonic
from shoal.common.cluster.join_wire import ClockAnswer
from shoal.common.host.host_problems import HostProblems
from shoal.model.errors import Unavailable
from shoal.model.problems.wrong_clocks import ClockSkew


@pytest.mark.parametrize(
    ("seconds", "reported"),
    [
        ((), None),
        ((60,), None),
        ((-61,), -61),
        ((0, 900), 900),
        ((0, 0, 900), None),
        ((0, 900, 901), 901),
    ],
)
def test_clock_is_wrong_if_half_of_the_managers_disagree(seconds, reported) -> None:
    skew = judge([ClockSkew(seconds=each, manager="10.0.0.1") for each in seconds])
    assert (skew and skew.seconds) == reported


class Managers:
    """Two managers. `clocks` has their Unix times minus `monotonic()`; None if one is down."""

    def __init__(self, own: float) -> None:
        self.clocks = {"10.0.0.1:2377": own, "10.0.0.2:2377": own}
        self.questions = 0

    def manager_addresses(self):
        return tuple(self.clocks)

    def manager_clock(self):
        return self.clocks["10.0.0.1:2377"]

    async def ask_time(self, manager, *_):
        self.questions += 1
        if self.clocks[manager] is None:
            raise Unavailable("down")
        return ClockAnswer(time=self.clocks[manager] + monotonic(), next_seconds=30)


@pytest.mark.looptime
async def test_managers_are_asked_rarely_while_heartbeats_show_the_same_time(
    tmp_path, monkeypatch
) -> None:
    managers, problems = Managers(own := 2e9), HostProblems(tmp_path)
    monkeypatch.setattr(clock_watch, "ask_time", managers.ask_time)
    clock = SimpleNamespace(now=lambda: datetime.fromtimestamp(own + monotonic(), UTC))
    watch = ClockWatch(SimpleNamespace(get=object), managers, problems, clock, lambda: None)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(watch.run())
        await asyncio.sleep(600)
        assert managers.questions == 2

        managers.clocks = dict.fromkeys(managers.clocks, own + 900)
        await asyncio.sleep(6)
        assert "15 minutes behind" in problems.all()[0].title
        managers.clocks = {"10.0.0.1:2377": own, "10.0.0.2:2377": None}
        await asyncio.sleep(31)
        assert not problems.all()

        managers.clocks["10.0.0.2:2377"] = own + 900  # one that returns is still asked
        await asyncio.sleep(31)
        assert problems.all()
        running.cancel()
