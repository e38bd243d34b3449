"""Which differences to the managers' clocks count as this host's wrong clock."""

import pytest

from agent.cluster.clock_watch import judge
from shoal.model.wrong_clocks import ClockSkew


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
