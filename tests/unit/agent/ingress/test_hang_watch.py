"""A Traefik that hangs is killed; one that is slow, or has no successor, is not."""

import asyncio
import os

import pytest

from agent.ingress.hang_watch import HangWatch, Patience
from agent.ingress.reload_timer import STUCK_SECONDS
from shoal.common.clock import monotonic


class Traefik:
    """It fails some requests, and then answers."""

    def __init__(self, failures: float) -> None:
        self.failures = failures
        self.patience = Patience()
        self.watch = HangWatch(self.patience)
        self.was_silent = False

    async def ask(self) -> int | None:
        self.failures -= 1
        self.was_silent |= self.watch.is_silent
        return None if self.failures >= 0 else 418

    async def answer(self, *, may_kill: bool = True) -> int | None:
        return await self.watch.answer(os.getpid(), self.ask, lambda: may_kill)


@pytest.fixture(autouse=True)
def _quick_ticks(monkeypatch) -> None:
    monkeypatch.setattr("agent.ingress.hang_watch._TICK_SECONDS", 0.0001)


async def test_traefik_without_an_answer_is_killed_and_its_successor_gets_longer() -> None:
    traefik = Traefik(failures=0)
    assert await traefik.watch.answer(os.getpid(), asyncio.Event().wait, lambda: True) is None
    assert traefik.patience.seconds(monotonic()) == 2 * STUCK_SECONDS


async def test_traefik_that_refuses_connections_is_killed() -> None:
    assert await Traefik(failures=float("inf")).answer() is None


async def test_late_answer_counts() -> None:
    traefik = Traefik(failures=2)
    assert await traefik.answer() == 418
    assert traefik.patience.seconds(monotonic()) == STUCK_SECONDS


async def test_traefik_that_nobody_could_replace_is_only_reported() -> None:
    traefik = Traefik(failures=5 * STUCK_SECONDS)
    assert await traefik.answer(may_kill=False) == 418
    assert traefik.was_silent
    assert not traefik.watch.is_silent


@pytest.mark.parametrize("wait", ["_seconds_waited_for_cpu", "stat_fields"])
async def test_traefik_that_waits_for_a_cpu_or_swap_is_not_killed(monkeypatch, wait) -> None:
    traefik = Traefik(failures=10 * STUCK_SECONDS)
    readings = iter(range(0, 10**9, 2))
    reading = next if wait != "stat_fields" else lambda numbers: [str(next(numbers))] * 20
    monkeypatch.setattr(f"agent.ingress.reload_timer.{wait}", lambda _: reading(readings))
    assert await traefik.answer() == 418
    assert traefik.was_silent


def test_patience_is_limited_and_returns_to_normal() -> None:
    patience = Patience()
    for now in range(20):
        patience.note_kill(now)
    assert patience.seconds(20) == 600
    assert patience.seconds(3600) == STUCK_SECONDS
