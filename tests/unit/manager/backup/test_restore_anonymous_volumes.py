"""A restore keeps services with the anonymous volumes that they got after the backup."""

import pytest
from msgspec.structs import replace

from agent.cluster.restored_claims import with_lost_claims_marked
from manager.backup.restore.report import notes
from manager.dispatcher.volumes import assigned_volumes
from shoal.model.apps.versions import AppVersion
from shoal.model.assignment import AssignedVolumes, ClaimedVolume
from shoal.model.stack_labels import APP_LABEL
from shoal.model.volumes.locations import (
    AnonymousVolumes,
    NodeVolumes,
    OutdatedCopy,
    TaskVolumes,
)
from tests.builders import make_service, make_spec, make_task
from tests.unit.manager.backup.test_restore_adoption import ME, restored, running
from tests.unit.manager.backup.test_volume_moves import lead

DB = make_service(spec=make_spec(name="shop_db", labels={APP_LABEL: "shop"}))
NEWER = make_task("t2", replace(DB, spec=make_spec(name="shop_db", env=("V=2",))))
VERSION = AppVersion(
    id="app-version/shop/1",
    app="shop",
    number=1,
    source="deploy",
    services={"shop_db": DB.spec},
)
CLAIM = ClaimedVolume(name="rows", service="shop_db", adopted_at="/db")
RECORD = AnonymousVolumes(
    id=AnonymousVolumes.id_for(DB.id), node_id=ME.id, hostname="m1", names={"/db": "other"}
)
LEFT = OutdatedCopy(
    id="outdated-volume/n1/rows",
    volume="rows",
    node_id="n1",
    hostname="n1",
    service="shop_db",
    moved_to="m1",
)


def claiming(*tasks):
    state = running(*tasks)
    assignments = replace(state.assignments, volumes=AssignedVolumes(claimed=(CLAIM,)))
    return replace(state, assignments=assignments, volumes=("rows",))


UNCLAIMED = replace(
    running(NEWER),
    volumes=("rows",),
    task_volumes=(TaskVolumes(task_id=NEWER.id, names={"/db": "rows"}),),
)


@pytest.mark.parametrize("backup", [(), (RECORD,), (RECORD, LEFT)])
@pytest.mark.parametrize(
    "state", [claiming(NEWER), claiming(), UNCLAIMED], ids=["running", "stopped", "old leader"]
)
def test_next_task_adopts_the_volume_that_is_in_use(backup, state):
    view = restored(DB, VERSION, *backup, n1=state)
    assert set(lead(view, 3600)) == {"n1"}
    assert assigned_volumes(view)["n1"] == AssignedVolumes(claimed=(CLAIM,))


def test_stale_claim_does_not_replace_the_volume_of_a_silent_node():
    record = replace(RECORD, node_id="m3")
    view = restored(DB, VERSION, record, LEFT, n1=claiming())
    assert view.keyed(AnonymousVolumes, DB.id) == record


def test_volume_of_a_service_that_the_backup_lacks_is_kept():
    view = restored(NodeVolumes(id="node-volumes/n1"), n1=claiming(NEWER))
    lead(view, 3600)
    assert [mark.name for mark in assigned_volumes(view)["n1"].outdated] == ["rows"]


def test_report_names_a_service_whose_volume_was_not_found():
    view = restored(DB, VERSION, RECORD)
    found = notes(view, view, ME.id, {ME.id: running(node=ME)}, {})
    assert any(note.endswith("empty ones: shop_db (/db on m1)") for note in found)


@pytest.mark.parametrize(
    ("after", "marked"), [(running(), ["rows"]), (running(NEWER), []), (claiming(), [])]
)
def test_node_that_missed_the_restore_marks_only_volumes_that_it_would_lose(after, marked):
    volumes = with_lost_claims_marked(claiming(NEWER).assignments, after.assignments)
    assert [mark.name for mark in volumes.outdated] == marked
