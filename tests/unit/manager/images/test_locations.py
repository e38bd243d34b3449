"""Hosts that need an image at the same moment take it from each other, without circles."""

import pytest

from manager.images.locations import source_in_line
from shoal.model.ids import NodeID

WAITING = [NodeID(each) for each in "abcdefg"]


def sources(*having: str) -> str:
    found = (source_in_line(each, [NodeID(h) for h in having], WAITING) for each in WAITING)
    return "".join(each or "-" for each in found)


def test_one_asks_the_registry_and_each_host_serves_two() -> None:
    assert sources() == "-aabbcc"
    assert sources("X") == "XXaabbc"
    assert sources("X", "Y") == "XXYYaab"


@pytest.mark.parametrize("having", [(), ("X",), ("X", "Y")])
def test_who_is_not_in_line_yet_comes_last(having: tuple[str, ...]) -> None:
    late = source_in_line(NodeID("z"), [NodeID(each) for each in having], WAITING)
    assert late in WAITING
