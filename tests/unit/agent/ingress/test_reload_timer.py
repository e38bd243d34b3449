"""Real processes stand in for a Traefik that is stopped, or that waits for a CPU."""

import os
import signal
import subprocess

import pytest

from agent.ingress.reload_timer import STARVED_SECONDS, STUCK_SECONDS, ReloadTimer
from tests.polling import eventually


@pytest.fixture
def starved():
    """Yield a busy process that shares one CPU with three others."""
    processes = [subprocess.Popen(["sh", "-c", "while :; do :; done"]) for _ in range(4)]
    try:
        for process in processes:
            os.sched_setaffinity(process.pid, {min(os.sched_getaffinity(0))})
        yield processes[0].pid
    finally:
        for process in processes:
            process.kill()
            process.wait()


def ticks_until_stuck(timer):
    ticks = 0
    while not timer.is_stuck():
        timer.tick()
        ticks += 1
    return ticks


def test_stopped_process_is_stuck_on_time_even_under_load(starved):
    os.kill(starved, signal.SIGSTOP)
    os.waitpid(starved, os.WUNTRACED)
    assert ticks_until_stuck(ReloadTimer(starved)) == STUCK_SECONDS + 1


def test_wait_for_a_cpu_extends_the_time_up_to_a_limit(starved, monkeypatch):
    monkeypatch.setattr("agent.ingress.reload_timer.STUCK_SECONDS", 0.9)
    timer = ReloadTimer(starved)
    timer.tick()
    eventually(timer.is_stuck, lambda is_stuck: not is_stuck, 10, pause=0.05)
    monkeypatch.setattr("agent.ingress.reload_timer.STUCK_SECONDS", STARVED_SECONDS + 0.9)
    assert ticks_until_stuck(timer) == STARVED_SECONDS
