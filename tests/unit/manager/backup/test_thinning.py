"""Thinning several backups together loses none that a thinning after each would keep."""

from datetime import UTC, datetime, timedelta
from random import Random
from types import SimpleNamespace

from manager.backup.storage.repository_retention import REQUESTED, expired
from manager.backup.volumes.thinning import Thinning
from shoal.common.backup.restic import Snapshot
from shoal.model.cluster_backups import MANUAL
from shoal.model.volumes.retention import Retention
from shoal.model.volumes.snapshot_content import BEFORE_RESTORE, BEFORE_UPDATE, DOUBT

UNUSUAL = (
    {DOUBT: "the files were in use"},
    {"trigger": MANUAL, **REQUESTED},
    {"trigger": BEFORE_UPDATE, **REQUESTED},
    {"reason": BEFORE_RESTORE},
)


def thinned(snapshots: list[Snapshot], retention: Retention) -> list[Snapshot]:
    gone = {snapshot.id for snapshot in expired(snapshots, retention, snapshots[-1].time)}
    return [snapshot for snapshot in snapshots if snapshot.id not in gone]


def compare(random: Random) -> None:
    retention = Retention(hourly=random.choice((0, 1, 3, 24)), daily=random.choice((1, 2)))
    schedule = SimpleNamespace(storage="", volumes=SimpleNamespace(retention=retention))
    period = timedelta(minutes=random.choice((5, 20, 60)))
    now, size, thinning = datetime(2026, 1, 31, tzinfo=UTC), 1_000_000, Thinning()
    each, together = [], []
    for number in range(60):
        now, size = now + period, int(size * random.choice((*[1] * 12, 0.7, 0.7, 0.3, 3)))
        tags = {"app": "shop", **random.choice((*[{}] * 80, *UNUSUAL))}
        snapshot = Snapshot(id=str(number), time=now, tags=tags, size=size)
        each = thinned([*each, snapshot], retention)
        together.append(snapshot)
        thinning.count_backup(size)
        if thinning.is_due(schedule, now):
            thinning.succeed(schedule, together, now)
            together = thinned(together, retention)
        assert {kept.id for kept in each} <= {kept.id for kept in together}


def test_no_backup_is_lost_whatever_the_tags_and_sizes() -> None:
    for seed in range(40):
        compare(Random(seed))
