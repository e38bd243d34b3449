"""A restore keeps services with the anonymous volumes that they got after the backup.

A service whose anonymous volume is lost waits for it.
"""

import pytest
from msgspec.structs import replace

from agent.cluster.tasks.restored_claims import with_lost_claims_marked
from manager.backup.cluster_restore.report import notes
from manager.backup.volumes.restore_targets import is_homeless, targets_of
from manager.dispatcher.assignments.volumes import assigned_volumes
from manager.monitoring.problems.volumes import volume_actions
from manager.volumes.moves import finish, new_hold
from shoal.model.api.volume_transfer import HoldRequest, VolumeHold
from shoal.model.apps.versions import AppVersion
from shoal.model.assignment import AssignedVolumes, ClaimedVolume
from shoal.model.changes import Decision
from shoal.model.objects import NodeSession
from shoal.model.shoal_labels import ABANDON_VOLUMES, BACKUP_EXCLUDE, PIN_VOLUMES
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import NodeState
from shoal.model.volumes.locations import (
    AnonymousVolumes,
    NodeVolumeDetails,
    NodeVolumes,
    OutdatedCopy,
    TaskVolumes,
    VolumeClaim,
    VolumeDetails,
)
from tests.builders import at, make_service, make_spec, make_task, settle
from tests.unit.manager.backup.test_volume_moves import lead
from tests.unit.manager.backup.volume_restore.test_restore_adoption import ME, restored, running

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


def on(node):
    return replace(RECORD, node_id=node, hostname=f"host-{node}")


def labelled(labels):
    return replace(DB, spec=make_spec(name="shop_db", labels={APP_LABEL: "shop", **labels}))


def without_its_volume(node, service=DB):
    """Return the restored cluster once the silent node m3 counts as down."""
    view = restored(service, VERSION, on(node), n1=running())
    view.put(replace(view.node("m3"), state=NodeState.DOWN, session=None))
    return view


def report(view):
    return list(notes(view, view, ME.id, {ME.id: running(node=ME)}, {}))


lost_places = pytest.mark.parametrize(
    "node", ["m1", "n1", "m3"], ids=["new host", "emptied disk", "silent node"]
)


@lost_places
def test_service_waits_for_a_lost_volume_until_the_user_gives_it_up(node):
    view = without_its_volume(node)
    assert lead(view, 3600) == lead(view, 3601) == [None]
    assert any(n.endswith(f"--lost`: shop_db (/db on host-{node})") for n in report(view))
    assert not any(note.endswith(": other") for note in report(view))
    restore, start_empty = volume_actions(view, next(iter(view.pending_tasks())))
    assert restore.command == "shoal volume restore other FILE"
    assert start_empty.command.endswith(f"--label-add {ABANDON_VOLUMES}=host-{node} shop_db")
    view.put(
        replace(view.service(DB.id), spec=labelled({ABANDON_VOLUMES: f"host-{node}"}).spec)
    )
    lead(view, 3602)
    assert lead(view, 3603) in (["m1"], ["n1"])


@lost_places
@pytest.mark.parametrize(
    "labels", [{PIN_VOLUMES: "false"}, {BACKUP_EXCLUDE: "true"}, {BACKUP_EXCLUDE: "/db"}]
)
def test_service_whose_volume_is_declared_expendable_starts_at_once(node, labels):
    view = without_its_volume(node, labelled(labels))
    assert lead(view, 3600) in (["m1"], ["n1"])


def test_report_names_a_service_that_starts_without_its_excluded_volume():
    view = without_its_volume("m1", labelled({BACKUP_EXCLUDE: "true"}))
    assert any(note.endswith("empty ones: shop_db (/db on host-m1)") for note in report(view))


@lost_places
@pytest.mark.parametrize("target", ["m1", "n1"])
@pytest.mark.parametrize("is_of_app", [True, False], ids=["app restore", "volume restore"])
def test_waiting_service_adopts_its_restored_volume(node, target, is_of_app):
    view = without_its_volume(node)
    lead(view, 3600)
    (volume,) = targets_of(view, "shop")
    assert is_homeless(view, volume)
    hold = new_hold(view, HoldRequest(volumes=("other",), target=target), "h", at(3600))
    view.put(hold)
    hold = replace(view.keyed(VolumeHold, "h"), source=volume.node_id if is_of_app else None)
    group = finish(view, hold, at(3601))
    assert len({change.object.id for change in group.changes}) == len(group.changes)
    settle(view, Decision(groups=(group,)))
    assert lead(view, 3602) == [target]
    claim = ClaimedVolume(name="other", service="shop_db", adopted_at="/db")
    assert assigned_volumes(view)[target] == AssignedVolumes(claimed=(claim,))


def test_service_keeps_waiting_for_the_volume_that_was_not_restored():
    record = replace(RECORD, names={"/db": "rows", "/log": "log"})
    view = restored(DB, VERSION, record, n1=running())
    view.put(new_hold(view, HoldRequest(volumes=("rows",), target="n1"), "h", at(3600)))
    settle(view, Decision(groups=(finish(view, view.keyed(VolumeHold, "h"), at(3601)),)))
    assert lead(view, 3602) == [None]


def test_wait_ends_only_when_the_silent_node_is_back_with_the_volume():
    task = make_task("t1", DB, node="m3")
    details = VolumeDetails(tasks=(TaskVolumes(task_id=task.id, names=RECORD.names),))
    reported = NodeVolumeDetails(id=NodeVolumeDetails.id_for("m3"), details=details)
    view = restored(DB, VERSION, on("m3"), task, reported, n1=running())
    node = view.node("m3")
    view.put(replace(node, session=None))
    lead(view, 3600)
    assert view.all_keyed(VolumeClaim)
    view.put(replace(node, session=NodeSession(manager=ME.id, session="s")))
    assert lead(view, 3601) == ["m3"]
    assert not view.all_keyed(VolumeClaim)


@pytest.mark.parametrize(
    ("after", "marked"), [(running(), ["rows"]), (running(NEWER), []), (claiming(), [])]
)
def test_node_that_missed_the_restore_marks_only_volumes_that_it_would_lose(after, marked):
    volumes = with_lost_claims_marked(claiming(NEWER).assignments, after.assignments)
    assert [mark.name for mark in volumes.outdated] == marked
