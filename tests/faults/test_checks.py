"""The checks that read what containers have written."""

import pytest

from tests.faults.checks import hasty_updates
from tests.faults.renames import second_writers


@pytest.mark.parametrize(
    ("before", "after", "is_hasty"),
    [
        ("stop 1 old", "start 1 new", True),
        ("start 1 killed, stop 1 old", "start 1 new", True),
        ("start 1 new, stop 1 old", "start 2 new", False),
        ("start 1 moved, stop 1 old", "start 2 new, stop 1 moved, start 1 new", False),
    ],
)
def test_third_stopped_slot_is_a_violation_unless_replaced(
    before: str, after: str, is_hasty: bool
) -> None:
    witnessed = f"{before}, stop 2 old, stop 3 old, {after}".split(", ")
    assert any(hasty_updates(witnessed, {("1", "new")})) == is_hasty


def test_container_that_writes_again_after_another_is_a_violation():
    assert not any(second_writers("aabbc"))
    assert list(second_writers("aabac")) == ["containers a and b wrote to one volume"]
