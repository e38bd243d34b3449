"""Tests for which nodes keep copies of images, and which images the cluster needs."""

from pathlib import Path

from msgspec.structs import replace

from manager.images.hosts import ImageHosts
from manager.store.memory import Memory
from shoal.model.apps.spec_journal import SpecEntry, SpecJournal, Writer
from shoal.model.backups.image_backups import ImageBackup
from shoal.model.nodes.restarts import NodeRestart
from tests.builders import at, make_node, make_service, make_spec
from tests.unit.manager.dispatcher.image_agents import Agents


def test_node_whose_restart_is_overdue_keeps_no_copies(tmp_path: Path) -> None:
    view = Memory()
    view.put(replace(make_node("w1"), session=None, lost_since=at(1)))
    view.put(make_node("w2"))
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
