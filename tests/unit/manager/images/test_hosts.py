"""Services use images that no registry has only once every node can fetch them."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from manager.images.hosts import ImageHosts
from manager.store.memory import Memory
from shoal.model.apps.spec_journal import SpecEntry, SpecJournal, Writer
from shoal.model.backups.image_backups import ImageBackup
from shoal.model.nodes.restarts import NodeRestart
from shoal.model.objects import NodeDescription
from shoal.model.states import NodeState
from tests.builders import at, make_node, make_service, make_spec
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


def test_node_whose_restart_is_overdue_keeps_no_copies(tmp_path: Path) -> None:
    view = Memory()
    view.put(replace(make_node("w1"), shares_images=True, session=None, lost_since=at(1)))
    view.put(replace(make_node("w2"), shares_images=True))
    view.put(NodeRestart(id=NodeRestart.id_for("w1"), overdue_loss=at(1)))
    keepers = ImageHosts(view, Agents(tmp_path, {}), 7946).keepers()
    assert [node.id for node in keepers] == ["w2"]


async def test_needed_images_include_previous_specs_and_image_ids(tmp_path: Path) -> None:
    current, previous, by_id, unused = (f"sha256:{digit * 64}" for digit in "abcd")
    web = make_service(spec=make_spec(image=f"web:latest@{current}"))
    view = Memory()
    view.put(replace(web, previous_spec=make_spec(image=f"web:latest@{previous}")))
    hosts = ImageHosts(view, Agents(tmp_path, {}), 7946)
    assert await hosts.needed([current, previous, by_id, unused]) == [current, previous]
    view.put(replace(web, spec=make_spec(image="c" * 12)))
    assert await hosts.needed([current, previous, by_id, unused]) == [by_id]


async def test_needed_images_include_tags_journals_and_unsaved_backups(tmp_path: Path) -> None:
    pinned, earlier, unsaved = (f"sha256:{digit * 64}" for digit in "abc")
    web = make_service(spec=make_spec(image="web"))
    spec = make_spec(image=f"web@{earlier}")
    entry = SpecEntry(by=next(iter(Writer)), digest="", after=1, app_version=1, spec=spec)
    view = Memory()
    view.put(replace(web, previous_spec=make_spec(image=f"web:1@{pinned}")))
    view.put(SpecJournal(id=SpecJournal.id_for("shop/web"), spec_version=1, entries=(entry,)))
    view.put(ImageBackup(id=ImageBackup.id_for("scheduled"), unsaved=(unsaved,)))
    needed = ["docker.io/library/web:latest", pinned, earlier, unsaved]
    hosts = ImageHosts(view, Agents(tmp_path, {}), 7946)
    assert await hosts.needed([*needed, "docker.io/library/web:1"]) == needed
