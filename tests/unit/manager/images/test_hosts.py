"""Services use images that no registry has only once every node can fetch them."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from manager.images.hosts import ImageHosts
from manager.store.memory import Memory
from shoal.model.objects import NodeDescription
from shoal.model.states import NodeState
from tests.builders import make_node, make_service, make_spec
from tests.unit.manager.dispatcher.image_agents import Agents


@pytest.mark.parametrize(
    ("state", "has_reported", "shares", "expected"),
    [
        (NodeState.READY, True, True, True),
        (NodeState.READY, True, False, False),
        (NodeState.UNKNOWN, True, False, False),
        (NodeState.DOWN, True, False, True),
        (NodeState.UNKNOWN, False, False, True),
    ],
)
def test_old_node_blocks_image_sharing_unless_it_is_down(
    tmp_path: Path, state: NodeState, has_reported: bool, shares: bool, expected: bool
) -> None:
    description = NodeDescription(hostname="w1") if has_reported else None
    view = Memory()
    view.put(replace(make_node("m1"), shares_images=True))
    view.put(
        replace(make_node("w1", state=state), description=description, shares_images=shares)
    )
    assert ImageHosts(view, Agents(tmp_path, {}), 7946).share_images() is expected


async def test_needed_images_include_previous_specs_and_image_ids(tmp_path: Path) -> None:
    current, previous, by_id, unused = (f"sha256:{digit * 64}" for digit in "abcd")
    web = make_service(spec=make_spec(image=f"web:latest@{current}"))
    view = Memory()
    view.put(replace(web, previous_spec=make_spec(image=f"web:latest@{previous}")))
    hosts = ImageHosts(view, Agents(tmp_path, {}), 7946)
    assert await hosts.needed([current, previous, by_id, unused]) == [current, previous]
    view.put(replace(web, spec=make_spec(image="c" * 12)))
    assert await hosts.needed([current, previous, by_id, unused]) == [by_id]
