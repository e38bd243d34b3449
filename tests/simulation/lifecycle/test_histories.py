"""The five rules hold in scripted and random histories, apart from the known failures."""

import pytest

from tests.simulation.lifecycle.histories import HISTORIES
from tests.simulation.lifecycle.known_failures import KNOWN
from tests.simulation.lifecycle.random_histories import random_history
from tests.simulation.lifecycle.run import play

_AGAIN = "\nagain: python -m tests.simulation.lifecycle"


@pytest.mark.parametrize("name", HISTORIES)
def test_scripted_history_has_no_new_failure_and_all_its_known_ones(name: str) -> None:
    outcome = play(HISTORIES[name])
    assert not outcome.unknown, f"{outcome.report()}{_AGAIN} {name}"
    listed = {(known.rule, kind) for kind, known in KNOWN.items() if known.history == name}
    fixed = listed - {(failure.rule, failure.kind) for failure in outcome.failures}
    assert not fixed, "these no longer occur: delete them from known_failures.py"


def test_each_known_failure_has_a_history() -> None:
    assert {known.history for known in KNOWN.values()} <= HISTORIES.keys()


@pytest.mark.seeds(12, full=300, fresh=100)
def test_random_history_has_no_new_failure(seed: int) -> None:
    outcome = play(random_history(seed))
    assert not outcome.unknown, f"{outcome.report()}{_AGAIN} {seed}"
