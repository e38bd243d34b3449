"""`--at`, `--since` and `--until` read the times that people type."""

import time
from collections.abc import Iterator
from datetime import UTC, datetime

import pytest

from shoal.cli.audit.command import _bound as audit_bound
from shoal.cli.times import bound_for_query, parse_bound, parse_time
from shoal.model.errors import InvalidArgument

NOW = datetime(2026, 3, 30, 10, 0, tzinfo=UTC)
"""Noon in Berlin, on the day after its clocks were put forward."""


@pytest.fixture(autouse=True)
def _in_berlin() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "Europe/Berlin")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "utc"),
    [
        ("2026-03-30 09:15", "03-30 07:15:59"),
        ("2026-03-28 09:15:07", "03-28 08:15:07"),
        ("2026-03-30 09:15:07 UTC", "03-30 09:15:07"),
        ("2026-03-30T09:15:07.5Z", "03-30 09:15:07"),
        ("2026-3-1 9:15 -05:30", "03-01 14:45:59"),
        ("2026-03-30 03:00 america/new_york", "03-30 07:00:59"),
        ("2026-03-29", "03-29 21:59:59"),
        ("2026-03-29 Europe/Berlin", "03-29 21:59:59"),
        (" Yesterday  6:30 PM\r\n", "03-29 16:30:59"),
        ("11:00", "03-30 09:00:59"),
        ("13:00", "03-29 11:00:59"),
        ("1774862107", "03-30 09:15:07"),
        ("today", "03-30 10:00:00"),
        ("now", "03-30 10:00:00"),
        ("1h30m", "03-30 08:30:00"),
        ("2 Days ago", "03-28 10:00:00"),
        ("1 hour 5 mins ago", "03-30 08:55:00"),
    ],
)
def test_time_means_the_end_of_what_is_written(text: str, utc: str) -> None:
    assert f"{parse_time(text, NOW).astimezone(UTC):%m-%d %H:%M:%S}" == utc


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        *(
            (text, "is not a time")
            for text in ("", "5", "0", "UTC", "03/04/2026", "2 months ago")
        ),
        *(
            (text, "is not a time")
            for text in ("2026-02-30", "25:00", "13:00 pm", "0001-01-01")
        ),
        ("2026-03-30 11:00 UTC", "in the future"),
        ("9:00 Europe/Atlantis", "no time zone"),
        ("1" * 5000, "at most 100 characters"),
    ],
)
def test_invalid_time_is_refused_with_its_cause(text: str, reason: str) -> None:
    with pytest.raises(InvalidArgument, match=reason):
        parse_time(text, NOW)


@pytest.mark.parametrize(
    ("text", "date_zone", "sent"),
    [
        ("yesterday 18:00", UTC, "2026-03-29T16:00:00.000000000Z"),
        ("00:01", UTC, "2026-03-29T22:01:00.000000000Z"),
        ("3 Days ago", UTC, "259200000000us"),
        ("10m", UTC, "600000000us"),
        ("1.5", UTC, "1970-01-01T00:00:01.500000000Z"),
        ("2026-03-30T09:15:07.123456789", UTC, "2026-03-30T09:15:07.123456789Z"),
        ("2026-3-30 9:15", UTC, "2026-03-30T09:15:00.000000000Z"),
        ("2026-03-30 09:15", None, "2026-03-30T07:15:00.000000000Z"),
        ("2027-01-01 Europe/Berlin", UTC, "2026-12-31T23:00:00.000000000Z"),
    ],
)
def test_bound_means_the_start_of_what_is_written(text: str, date_zone, sent: str) -> None:
    assert bound_for_query(text, parse_bound(text, "--since", NOW, date_zone)) == sent


def test_invalid_bound_is_refused_with_its_flag() -> None:
    with pytest.raises(InvalidArgument, match="--until: 'soon' is not a time"):
        parse_bound("soon", "--until", NOW)


def test_time_before_clocks_went_back_is_not_moved_to_now():
    now = datetime.fromisoformat("2027-10-31T01:10Z")  # the second 02:10 in Berlin
    found = parse_time("02:30:00 Europe/Berlin", now)
    assert found.isoformat(timespec="seconds") == "2027-10-31T02:30:00+02:00"


def test_audit_reads_a_date_without_dashes_as_local_time() -> None:
    local = audit_bound("20260301T1200", "--since")
    assert local == audit_bound("2026-03-01 12:00", "--since")
    assert local == audit_bound("20260301T1100Z", "--since")
