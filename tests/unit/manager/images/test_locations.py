"""Nodes that need an image at the same time fetch it from each other, without cycles."""

import pytest

from manager.images.locations import source_in_line
from shoal.model.ids import NodeID

WAITING = [NodeID(name) for name in "abcdefg"]


def sources(*having: str) -> str:
    found = (source_in_line(node, [NodeID(h) for h in having], WAITING) for node in WAITING)
    return "".join(source or "-" for source in found)


def test_first_node_pulls_from_registry_and_each_node_serves_two() -> None:
    assert sources() == "-aabbcc"
    assert sources("X") == "XXaabbc"
    assert sources("X", "Y") == "XXYYaab"


@pytest.mark.parametrize("having", [(), ("X",), ("X", "Y")])
def test_node_not_yet_queued_pulls_from_a_queued_node(having: tuple[str, ...]) -> None:
    late = source_in_line(NodeID("z"), [NodeID(name) for name in having], WAITING)
    assert late in WAITING
