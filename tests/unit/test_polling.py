"""The tests' own polling helper."""

import asyncio
import traceback
from unittest.mock import AsyncMock, Mock

import pytest

from shoal.common.clock import monotonic
from tests import polling
from tests.polling import NO_QUORUM, any_result, eventually, until
from tests.simulation.virtual_time import run_virtually


class FakeTime:
    """Replaces the module `time`."""

    def __init__(self) -> None:
        self.pauses: list[float] = []

    def monotonic(self) -> float:
        return sum(self.pauses)

    def sleep(self, seconds: float) -> None:
        self.pauses.append(seconds)


@pytest.fixture
def clock(monkeypatch) -> FakeTime:
    monkeypatch.setattr(polling, "time", fake := FakeTime())
    return fake


@pytest.fixture(params=["blocking", "async"])
def poll(request, clock):
    if request.param == "blocking":
        return eventually
    return lambda *args, **more: run_virtually(until(*args, **more))


def test_wait_returns_the_first_wanted_result(poll):
    assert poll(Mock(side_effect=[0, "", "ready"])) == "ready"
    assert poll(Mock(side_effect=[2, 1, 0]), lambda count: count == 0) == 0


def test_failure_names_the_condition_the_last_result_and_the_details(poll):
    states = ["new", "starting"]
    with pytest.raises(AssertionError) as failure:
        poll(lambda: states[-1], lambda state: state == "up", 5, details=lambda: "the log")
    assert str(failure.value) == (
        "not within 5 s: waited for `lambda: states[-1]` to be accepted by "
        "`lambda state: state == 'up'`; last seen: starting\nthe log"
    )


def test_only_ignored_exceptions_are_retried(poll):
    assert poll(Mock(side_effect=[KeyError, None]), any_result, ignoring=KeyError) is None
    for error in (ValueError("bad"), AssertionError("bad"), TimeoutError("bad")):
        with pytest.raises(type(error), match=r"^bad$"):
            poll(Mock(side_effect=[error, True]), ignoring=KeyError)


def test_failure_shows_an_ignored_exception_only_if_it_came_last(poll):
    """https://github.com/kedacore/keda/pull/8025."""
    refused = OSError("refused")
    with pytest.raises(AssertionError, match=r"last seen: OSError: refused$"):
        poll(Mock(side_effect=[[], refused, refused]), bool, 1.5, 1, ignoring=OSError)
    with pytest.raises(AssertionError, match=r"last seen: \[\]$"):
        poll(Mock(side_effect=[refused, [], []]), bool, 1.5, 1, ignoring=OSError)


def test_blocking_wait_retries_a_command_that_lacks_quorum(clock):
    assert eventually(Mock(side_effect=[AssertionError(NO_QUORUM), "up"])) == "up"
    with pytest.raises(AssertionError, match=NO_QUORUM):
        eventually(Mock(side_effect=AssertionError(NO_QUORUM)))


def test_blocking_wait_backs_off_and_looks_again_at_its_deadline(clock):
    assert eventually(lambda: clock.monotonic() >= 60)
    assert (clock.pauses[0], clock.pauses[-1]) == (0.1, 0.4)


def test_async_wait_polls_at_a_constant_rate_in_virtual_time():
    assert run_virtually(until(monotonic, lambda now: now > 3600, None, 7)) == 3605


@pytest.mark.looptime
async def test_async_wait_awaits_a_coroutine():
    assert await until(AsyncMock(side_effect=[None, "up"]), pause=20) == "up"


@pytest.mark.looptime
async def test_look_that_hangs_is_cancelled_and_the_result_before_it_is_shown():
    """https://github.com/awaitility/awaitility/pull/307."""
    began, look = monotonic(), Mock(side_effect=[0, asyncio.Event().wait()])
    with pytest.raises(AssertionError, match=r"last seen: 0$"):
        await until(look)
    assert monotonic() - began == pytest.approx(30)


@pytest.mark.looptime
async def test_timeout_of_the_caller_shows_what_was_awaited():
    with pytest.raises(TimeoutError) as failure:
        async with asyncio.timeout(1):
            await until(list, seconds=None)
    shown = "".join(traceback.format_exception(failure.value))
    assert "waited for `list` to be true; last seen: []" in shown


@pytest.mark.looptime
async def test_wait_without_a_pause_lets_no_time_pass():
    began = monotonic()
    assert await until(Mock(side_effect=[False, False, True]), pause=0)
    with pytest.raises(AssertionError, match="turns of the event loop"):
        await until(list, pause=0)
    assert monotonic() == began
