"""The restart delay of a child that exits."""

from shoal.supervisor.child import restart_delay


def test_first_failure_restarts_immediately() -> None:
    assert restart_delay(1) == 0.0


def test_restart_delay_grows_to_at_most_five_seconds() -> None:
    pauses = [restart_delay(deaths) for deaths in range(2, 40)]
    assert pauses[:4] == [0.1, 0.2, 0.4, 0.8]
    assert pauses == sorted(pauses)
    assert pauses[-1] == 5.0
