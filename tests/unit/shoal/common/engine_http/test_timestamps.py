"""Times in queries, as clients write them."""

from datetime import UTC, datetime, timedelta

import pytest

from shoal.common.engine_http.timestamps import parse_datetime, parse_time_range
from shoal.model.errors import InvalidArgument

NOW = datetime(2026, 11, 25, 12, tzinfo=UTC)


@pytest.mark.parametrize(
    ("text", "at"),
    [
        ("0", None),
        ("1.5", datetime(1970, 1, 1, 0, 0, 1, 500_000, tzinfo=UTC)),
        ("-1", datetime(1969, 12, 31, 23, 59, 59, tzinfo=UTC)),
        ("1w2d", NOW - timedelta(days=9)),
        ("1h30m", NOW - timedelta(minutes=90)),
        ("2026-11-25T13:00:00+02:00", NOW - timedelta(hours=1)),
        ("2026-11-25", NOW - timedelta(hours=12)),
    ],
)
def test_timestamps_durations_and_dates_are_parsed(text: str, at: datetime | None) -> None:
    assert parse_datetime(text, "since", NOW) == at


@pytest.mark.parametrize(
    "text",
    [
        "soon",
        "99999999999h",
        "-99999999999",
        "0001-01-01T00:00:00+01:00",
        "9999-12-31T23:59:59-01:00",
    ],
)
def test_invalid_or_out_of_range_time_is_rejected(text: str) -> None:
    with pytest.raises(InvalidArgument, match="invalid value for 'until'") as refused:
        parse_datetime(text, "until", NOW)
    assert refused.value.field == "until"


def test_since_after_until_is_rejected() -> None:
    assert parse_time_range("", "1", NOW) == (None, 1_000_000_000)
    with pytest.raises(InvalidArgument, match="cannot be after"):
        parse_time_range("1h", "2h", NOW)
