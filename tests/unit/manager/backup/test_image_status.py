"""Which images backups keep, and what a restore says about images and volumes."""

from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.backup.cluster.status import overdue
from manager.backup.cluster_restore.report import notes
from manager.backup.images.second_tries import second_tries
from manager.backup.images.status import needed_images, without_copy
from manager.backup.storage.image_repository import notes_in_use
from manager.orchestration.scheduler.volume_nodes import lost_disk
from shoal.model.apps.versions import AppVersion, VersionState
from shoal.model.assignment import Assignments, Stamp
from shoal.model.backups.image_backups import ImageBackup
from shoal.model.backups.volume_backups import VolumeBackupRecord, VolumeOrigin
from shoal.model.cluster_backups import (
    SCHEDULED,
    BackupSchedule,
    Destination,
    HostState,
    ScheduleSpec,
)
from shoal.model.objects import UpdateStatus
from shoal.model.spec.task import RestartPolicy
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import TaskState, UpdateState
from shoal.model.volumes.locations import VolumeClaim
from tests.builders import at, make_cluster, make_service, make_spec, make_task, tables

ONE, TWO = (f"sha256:{digit * 64}" for digit in "12")
SCHEDULE = BackupSchedule(
    id=BackupSchedule.id_for(SCHEDULED),
    spec=ScheduleSpec(cron="@daily", destination=Destination(location="/b"), keep=1),
    sealed=b"",
    due_at=at(0),
)


def service(app: str, image: str):
    return make_service(app, make_spec(name=f"{app}_web", image=image, labels={APP_LABEL: app}))


def record(**fields) -> ImageBackup:
    return ImageBackup(id=ImageBackup.id_for(SCHEDULED), **fields)


def report(*things) -> list[str]:
    view = tables(make_cluster(), *things)
    return list(notes(view, view, "me", {}, {}))


def test_only_images_with_a_digest_are_needed() -> None:
    view = tables(
        service("a", "a-web"), service("b", f"b-web@{ONE}"), service("c", f"C!@{ONE}")
    )
    assert [(i.app, i.is_from_deploy) for i in needed_images(view)] == [("b", True)]


@pytest.mark.parametrize("state", [UpdateState.UPDATING, UpdateState.COMPLETED])
def test_image_of_a_rollback_is_needed_during_an_update(state) -> None:
    old, new = service("b", f"b-web@{ONE}"), service("b", f"b-web@{TWO}")
    status = UpdateStatus(state=state, started_at=at(0))
    view = tables(replace(new, previous_spec=old.spec, update_status=status))
    expected = [ONE, TWO] if state is UpdateState.UPDATING else [TWO]
    assert [image.digest for image in needed_images(view)] == expected
    assert [image.digest for image in without_copy(view, needed_images(view))] == [TWO]


@pytest.mark.parametrize("state", [VersionState.UNFINISHED, VersionState.DEPLOYED])
def test_image_of_a_rollback_is_needed_until_the_deploy_has_finished(state) -> None:
    old, new = service("b", f"b-web@{ONE}"), service("b", f"b-web@{TWO}")
    first = AppVersion(
        id=AppVersion.id_for("b/1"), app="b", number=1, source="", services={"b_web": old.spec}
    )
    last = replace(
        first, id=AppVersion.id_for("b/2"), number=2, state=state, services={"b_web": new.spec}
    )
    expected = [ONE, TWO] if state is VersionState.UNFINISHED else [TWO]
    assert [image.digest for image in needed_images(tables(new, first, last))] == expected


def test_restore_names_fetched_and_missing_images() -> None:
    apps = (service("shop", f"shop-web@{ONE}"), service("blog", f"loaded@{TWO}"))
    fetched, missing = report(*apps, SCHEDULE, record(stored=(ONE,), unsaved=(TWO,)))
    assert fetched.startswith("images that are fetched")
    assert fetched.endswith(": shop")
    assert missing.endswith("`shoal deploy` for: blog")


@pytest.mark.parametrize("more", [(), (record(stored=(ONE,)),)])
def test_restore_without_a_schedule_advises_a_deploy_of_built_apps(more) -> None:
    (note,) = report(service("shop", f"shop-web@{ONE}"), service("db", f"redis@{TWO}"), *more)
    assert note.endswith("`shoal deploy` for: shop")


def test_restore_advises_app_restore_for_volumes_with_backups() -> None:
    claims = [
        VolumeClaim(
            id=VolumeClaim.id_for(f"shop_web/1.{name}"),
            service="shop_web",
            slot=1,
            volume=name,
            node_id=lost_disk("me"),
            hostname="m1",
            task_created_at=at(0),
        )
        for name in ("saved", "other")
    ]
    origin = VolumeOrigin(node_id="me", hostname="m1", volume="saved", created_at=at(0))
    saved = VolumeBackupRecord(
        id=VolumeBackupRecord.id_for("shop/saved/1"), app="shop", origin=origin
    )
    view = tables(make_cluster(), service("shop", "redis"), saved, *claims)
    state = HostState(
        stamp=Stamp(incarnation=1, epoch=1, revision=1), assignments=Assignments(), statuses={}
    )
    first, second = notes(view, view, "me", {"me": state}, {})
    assert first.endswith("`shoal app restore --lost`: saved (app shop)")
    assert second.endswith("`shoal volume restore`: other")


def test_backup_is_not_overdue_while_images_are_uploaded() -> None:
    view = tables(make_cluster(), SCHEDULE, record(busy_until=at(0) + timedelta(hours=2)))
    assert not overdue(view, at(3600))
    assert overdue(view, at(3 * 3600))


def test_notes_stay_while_a_backup_of_their_time_exists() -> None:
    assert notes_in_use(["1", "3", "5", "7"], ["0", "4"]) == {"3", "7"}
    assert notes_in_use(["1", "3", "5", "7"], ["3"]) == {"3", "7"}


@pytest.mark.parametrize(
    ("state", "created", "tries"),
    [(TaskState.REJECTED, 0, 1), (TaskState.REJECTED, 20, 0), (TaskState.FAILED, 0, 0)],
)
def test_only_a_slot_that_lacked_its_image_gets_a_second_try(state, created, tries) -> None:
    spec = make_spec(image=f"loaded@{ONE}", restart=RestartPolicy(condition="none"))
    once = make_service(spec=spec)
    task = make_task("t1", once, state=state, desired_state=TaskState.SHUTDOWN, created=created)
    view = tables(once, task)
    assert len(list(second_tries(view, {ONE: at(10)}))) == tries
    assert not list(second_tries(view, {TWO: at(10)}))
