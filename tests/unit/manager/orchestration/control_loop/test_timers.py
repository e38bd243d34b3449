"""Timers that schedule when a key is decided again."""

from datetime import UTC, datetime, timedelta

from manager.orchestration.control_loop.timers import Timers

START = datetime(2026, 1, 1, tzinfo=UTC)
KEY = (3, "web")


def at(seconds: float) -> datetime:
    return START + timedelta(seconds=seconds)


def test_new_timer_replaces_the_previous_one() -> None:
    timers = Timers()
    for seconds in (10, 30, 20):
        timers.set(KEY, at(seconds))
    assert timers.seconds_until_next(START) == 10
    assert list(timers.take_due(at(19))) == []
    assert list(timers.take_due(at(20))) == [KEY]
    assert list(timers.take_due(at(100))) == []
    assert timers.seconds_until_next(at(100)) is None


def test_retry_timer_is_independent_of_the_wake_timer() -> None:
    timers = Timers()
    timers.set(KEY, at(60), is_retry=True)
    timers.set(KEY, at(10))
    timers.set(KEY, at(90))
    assert list(timers.take_due(at(60))) == [KEY]
    assert list(timers.take_due(at(90))) == [KEY]


def test_timers_do_not_pile_up() -> None:
    """A node's timer changes on every update; a monthly job's stays the same."""
    timers = Timers()
    for number in range(10_000):
        timers.set(KEY, at(10_000 + number))
        timers.set((4, "monthly"), at(1_000_000))
    assert len(timers) < 200
    assert list(timers.take_due(at(2_000_000))) == [KEY, (4, "monthly")]
