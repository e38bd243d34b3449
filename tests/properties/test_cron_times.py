"""A schedule's times rise in every time zone, and are those that a wall clock gives."""

from datetime import UTC, datetime, timedelta
from itertools import islice, pairwise, takewhile
from zoneinfo import ZoneInfo, available_timezones

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from manager.backup.due import CLUSTER, due_at
from manager.orchestration.services.refresh_schedules import refresh_due, why_no_refresh
from manager.orchestration.tasks.cron_schedules import due_times, next_run

MINUTE, DAY = timedelta(minutes=1), timedelta(days=1)
at = datetime.fromisoformat

CHANGES = [
    ("Europe/Berlin", at("2027-03-28T01:00Z")),  # skips an hour
    ("Europe/Berlin", at("2027-10-31T01:00Z")),  # repeats an hour
    ("Europe/Dublin", at("2024-10-27T01:00Z")),  # its daylight saving offset is negative
    ("Australia/Lord_Howe", at("2024-10-05T15:30Z")),  # skips half an hour
    ("Australia/Lord_Howe", at("2024-04-06T15:00Z")),  # repeats half an hour
    ("Pacific/Chatham", at("2024-04-06T14:00Z")),  # from 03:45 to 02:45
    ("Antarctica/Troll", at("2024-10-27T01:00Z")),  # repeats two hours
    ("America/Santiago", at("2024-09-08T04:00Z")),  # skips midnight
    ("America/Havana", at("2024-11-03T05:00Z")),  # repeats midnight
    ("America/St_Johns", at("2010-11-07T02:31Z")),  # from 00:01 into the previous day
    ("Pacific/Apia", at("2011-12-30T10:00Z")),  # skips a day
    ("Pacific/Kwajalein", at("1969-09-30T13:00Z")),  # repeats 23 hours
]
MINUTES = {
    "*": range(60),
    "*/20": (0, 20, 40),
    "0": (0,),
    "15": (15,),
    "30": (30,),
    "0,45,59": (0, 45, 59),
}
HOURS = {
    "*": range(24),
    "*/2": range(0, 24, 2),
    "0-23": range(24),
    "1-3": (1, 2, 3),
    **{str(hour): (hour,) for hour in (0, 1, 2, 3, 23)},
}


def watched_times(zone, minutes, hours, start, end):
    """Return the runs of a daemon that reads the wall clock every minute."""
    is_fixed = "*" not in minutes + hours
    runs, latest = [], start.astimezone(zone).replace(tzinfo=None)
    for count in range(1, (end - start) // MINUTE + 1):
        now = start + count * MINUTE
        wall = now.astimezone(zone).replace(tzinfo=None)
        passed = [latest + step * MINUTE for step in range(1, (wall - latest) // MINUTE + 1)]
        latest = max(latest, wall)
        if any(
            time.minute in MINUTES[minutes] and time.hour in HOURS[hours]
            for time in (passed if is_fixed else [wall])
        ):
            runs.append(now)
    return runs


@pytest.mark.parametrize(("zone", "change"), CHANGES)
@settings(max_examples=12, deadline=None)
@given(
    minutes=st.sampled_from(list(MINUTES)),
    hours=st.sampled_from(list(HOURS)),
    seconds=st.lists(st.floats(-7200, 7200), max_size=4),
)
def test_times_around_clock_change_match_wall_clock(zone, change, minutes, hours, seconds):
    schedule, end = f"CRON_TZ={zone} {minutes} {hours} * * *", change + DAY
    expected = watched_times(ZoneInfo(zone), minutes, hours, change - DAY, end)
    for after in (change + timedelta(seconds=count) for count in (-7200, 0, *seconds)):
        found = list(takewhile(lambda time: time <= end, due_times(schedule, after)))
        assert found == [time for time in expected if time > after]


@settings(max_examples=200, deadline=None)
@given(
    zone=st.sampled_from(sorted(available_timezones())),
    after=st.datetimes(at("1980-01-01"), at("2080-01-01"), timezones=st.just(UTC)),
    seconds=st.sampled_from(["", "*/20 "]),
    minutes=st.sampled_from(list(MINUTES)),
    hours=st.sampled_from(list(HOURS)),
    days=st.sampled_from(["* * *", "* 3,10 0L", "L * *", "1-7 4,11 */7"]),
)
def test_each_time_is_later_than_the_last_in_any_zone(
    zone, after, seconds, minutes, hours, days
):
    schedule = f"CRON_TZ={zone} {seconds}{minutes} {hours} {days}"
    for last, due in pairwise([after, *islice(due_times(schedule, after), 8)]):
        assert due > last
        assert next_run(schedule, last) == due


def test_backup_or_update_that_ends_in_repeated_hour_is_due_next_day():
    schedule, ended = "CRON_TZ=Europe/Berlin 30 2 * * *", at("2027-10-31T01:10Z")
    next_day = at("2027-11-01T01:30Z")
    assert next_run(schedule, ended) == next_day
    assert due_at(CLUSTER, ended, ended, cron=schedule) == next_day
    assert refresh_due(schedule, [ended], ended) == next_day


def test_schedule_that_is_only_in_skipped_hours_is_never_due():
    assert next_run("CRON_TZ=Europe/Berlin * 2 * 3 0L", at("2027-01-01T00:00Z")) is None


@pytest.mark.parametrize(
    ("schedule", "now"),
    [
        ("CRON_TZ=Europe/Berlin 30 2,3 * * *", "2027-03-20T00:00Z"),
        ("CRON_TZ=Australia/Lord_Howe 30 * * * *", "2024-04-06T00:00Z"),
    ],
)
def test_hourly_refresh_stays_valid_before_clock_change(schedule, now):
    assert why_no_refresh(schedule, at(now)) == ""
