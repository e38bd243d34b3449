"""Which snapshots of a volume expire."""

from datetime import UTC, datetime, timedelta

import pytest
from msgspec.structs import replace

from manager.backup.storage.repository_retention import expired
from shoal.common.backup.restic import Snapshot
from shoal.model.errors import InvalidArgument
from shoal.model.volumes.retention import Retention, check_retention

START = datetime(2026, 1, 1, tzinfo=UTC)
HOUR, DAY = timedelta(hours=1), timedelta(days=1)
TWO_DAYS = Retention(hourly=0, daily=2, weekly=0, monthly=0)


def snapshot(time: datetime, instance: str = "first", size: int | None = None) -> Snapshot:
    name = f"{instance} {time.isoformat()}"
    tags = {"instance": instance} if instance else {}
    return Snapshot(id=name, time=time, hostname=name, paths=(name,), tags=tags, size=size)


def thinned(snapshots: list[Snapshot], retention: Retention, now: datetime) -> list[Snapshot]:
    gone = {found.id for found in expired(snapshots, retention, now)}
    return [kept for kept in snapshots if kept.id not in gone]


def hourly(kept: list[Snapshot], start: datetime, days: int, **fields) -> list[Snapshot]:
    """Back up each hour, and apply the default retention each time."""
    for now in (start + hour * HOUR for hour in range(24 * days)):
        kept = thinned([*kept, snapshot(now, **fields)], Retention(), now)
    return kept


@pytest.mark.slow
def test_default_keeps_hours_days_weeks_and_months_although_hosts_and_paths_change() -> None:
    times = [f"{kept.time:%m-%d %H}" for kept in hourly([], START, 200)]
    assert times[-24:] == [f"07-19 {hour:02}" for hour in range(24)]
    months, weeks = ["02-28", "03-31", "04-30", "05-31"], ["06-28", "06-30", "07-05", "07-12"]
    days = [f"07-{day}" for day in range(13, 19)]
    assert times[:-24] == [f"{day} 23" for day in (*months, *weeks, *days)]


def test_nothing_more_expires_while_backups_fail() -> None:
    kept = hourly([], START, 10)
    assert expired(kept, Retention(), START + 1000 * DAY) == []


def test_new_volume_of_the_same_name_does_not_displace_the_lost_one() -> None:
    lost = hourly([], START, 10)
    assert hourly(lost, START + 10 * DAY, 30, instance="empty")[: len(lost)] == lost


def test_ended_history_shrinks_to_its_last_snapshot_after_the_retention() -> None:
    old = [snapshot(START), snapshot(START + DAY)]
    for days, left in ((3, old), (4, old[1:]), (4000, old[1:])):
        new = snapshot(START + days * DAY, "new")
        assert thinned([*old, new], TWO_DAYS, new.time) == [*left, new]


def test_last_snapshot_before_a_volume_was_emptied_is_kept() -> None:
    full = snapshot(START + HOUR, size=10**9)
    assert full in hourly([full], START + 2 * HOUR, 30, size=4096)
    assert full not in hourly([full], START + 2 * HOUR, 3, size=9 * 10**8)


def test_backups_of_the_last_hour_are_all_kept() -> None:
    recent = [snapshot(START + timedelta(minutes=minute)) for minute in (0, 5, 10)]
    assert expired(recent, Retention(), START + HOUR) == []


def test_snapshots_from_the_future_or_without_tags_stay_and_displace_nothing() -> None:
    good = [snapshot(START), snapshot(START + DAY)]
    future = [snapshot(START + days * DAY) for days in (400, 401, 402)]
    foreign = [snapshot(START - days * DAY, "") for days in range(5)]
    assert expired([*good, *future, *foreign], TWO_DAYS, START + DAY) == []


@pytest.mark.parametrize(
    ("retention", "message"),
    [
        (Retention(daily=-1), "keep 0 to 1000 daily backups, not -1"),
        (Retention(monthly=1001), "monthly backups, not 1001"),
        (Retention(hourly=0, daily=0, weekly=0, monthly=0), "at least one"),
    ],
)
def test_invalid_retention_is_refused(retention: Retention, message: str) -> None:
    with pytest.raises(InvalidArgument, match=message):
        check_retention(retention)


@pytest.mark.parametrize(
    "tags", [{"trigger": "manual"}, {"requested": "true"}, {"reason": "before restore"}]
)
def test_backups_by_hand_and_before_a_restore_are_kept_for_seven_days(tags: dict) -> None:
    made = [
        Snapshot(id=str(n), time=START + n * HOUR, tags={"app": "a", **tags}) for n in (0, 1)
    ]
    of_new_volume = snapshot(START + 6 * DAY, "second")
    assert expired([*made, of_new_volume], TWO_DAYS, START + 7 * DAY) == []
    assert expired(made, TWO_DAYS, START + 7 * DAY + HOUR) == made[:1]


def test_doubted_snapshots_displace_no_good_one_and_expire_after_later_good_ones() -> None:
    good, *later = (snapshot(START + day * DAY) for day in range(9))
    doubted = [replace(found, tags={**found.tags, "doubt": "in use"}) for found in later]
    assert thinned([good, *doubted], TWO_DAYS, START + 9 * DAY) == [good, *doubted[-2:]]
    assert thinned([doubted[0], *later[1:]], TWO_DAYS, START + 9 * DAY) == later[-2:]
