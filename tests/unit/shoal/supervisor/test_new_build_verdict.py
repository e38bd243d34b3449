"""Only crashes fail a new build."""

import pytest

from shoal.supervisor.new_build.verdict import BuildVerdict, Judge, Observation, Service


def verdicts(*observations: Observation, every: float) -> list[BuildVerdict]:
    judge = Judge()
    return [judge.add(seen, number * every) for number, seen in enumerate(observations)]


def test_build_serves_once_its_daemons_have_stayed_the_same() -> None:
    seen = [Observation(pids=(1, agent, 3), service=Service.ALL) for agent in (2, 2, 4, 4, 4)]
    assert verdicts(*seen, every=15) == [*[BuildVerdict.UNDECIDED] * 4, BuildVerdict.SERVES]


@pytest.mark.parametrize("service", [Service.NONE, Service.AGENT, Service.LOCKED])
def test_slow_or_locked_build_neither_fails_nor_serves(service: Service) -> None:
    seen = Observation(pids=(1, 2, 3), service=service)
    assert verdicts(seen, seen, seen, every=86400)[1:] == [BuildVerdict.DELAYED] * 2


def test_only_supervisor_crashes_in_a_row_count() -> None:
    earlier = [Observation(restarts=count) for count in (50, 0, 1, 2, 3)]
    assert verdicts(*earlier, every=1) == [
        *[BuildVerdict.UNDECIDED] * 4,
        BuildVerdict.SUPERVISOR_CRASHES,
    ]
    rare = [Observation(restarts=count // 2) for count in range(10)]
    assert BuildVerdict.SUPERVISOR_CRASHES not in verdicts(*rare, every=3600)


def test_crashing_child_fails_the_build_and_a_stopped_unit_does_not() -> None:
    assert verdicts(Observation(crash="agent"), every=1) == [BuildVerdict.CHILD_CRASHES]
    assert verdicts(Observation(is_started=False), every=1) == [BuildVerdict.NOT_STARTED]
