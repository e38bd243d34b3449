"""`scripts/faults --workload soak`, and its verdict."""

import pytest

from tests.faults.levels import levels
from tests.faults.test_random_faults import run_faults


@pytest.mark.parametrize(
    ("name", "value", "grows"),
    [
        ("m1: containers", lambda cycle: 1000 + cycle, True),
        ("m1: containers", lambda cycle: min(cycle, 20), False),
        ("m1: mounts", lambda cycle: 10 + 30 * (cycle % 7), False),
        ("m1: memory (MB) of agent", lambda cycle: 80 + cycle / 4, True),
        ("m1: memory (MB) of agent", lambda cycle: 80 + cycle / 100, False),
        ("records audit/", lambda cycle: 10 * cycle, False),
        ("records audit/", lambda cycle: 1000 * cycle, True),
    ],
)
def test_leak_is_told_from_history_and_passing_work(name, value, grows):
    (level,) = levels([{name: value(cycle)} for cycle in range(60)])
    assert level.grows == grows


@pytest.mark.root
@pytest.mark.e2e
@pytest.mark.slow
@pytest.mark.timeout(2400)
def test_nothing_piles_up_in_half_an_hour():
    assert run_faults(0, "--workload=soak") == 0
