"""A change of what protects the cluster is in a backup at once, so a recovery has it."""

import pytest
from msgspec.structs import replace

from manager.backup.cluster.status import backup_status
from manager.backup.settings.schedule import retime
from manager.backup.volumes.selection import deselect_volumes, select_volumes
from shoal.model.api.schedule_changes import VolumeChange
from tests.builders import at, make_cluster, tables
from tests.unit.manager.backup.test_recreation import COVERING, SCHEDULE, apply

SPEC = SCHEDULE.spec


@pytest.mark.parametrize(
    ("change", "is_due"),
    [
        (lambda view: select_volumes(view, VolumeChange(apps=("shop",)), at(0)), True),
        (lambda view: select_volumes(view, VolumeChange(), at(0)), False),
        (lambda view: deselect_volumes(view, at(0)), True),
        (lambda view: retime(view, replace(SPEC, cron="@hourly"), at(0)), True),
        (lambda view: retime(view, replace(SPEC, keep=9), at(0)), True),
        (lambda view: retime(view, SPEC, at(0)), False),
    ],
)
def test_change_of_the_schedule_makes_the_cluster_backup_due(change, is_due):
    view = tables(make_cluster(), *COVERING)
    assert not backup_status(view, at(0)).is_due
    apply(view, change(view).changes)
    assert backup_status(view, at(0)).is_due == is_due
