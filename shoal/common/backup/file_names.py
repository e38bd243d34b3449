"""The names of the files that a schedule writes: `shoal-CLUSTER-TIME.backup`."""

import re
from collections.abc import Iterable
from datetime import UTC, datetime

PREFIX = "shoal-"
_TIME_FORMAT = "%Y%m%dT%H%M%SZ"
_NAME = re.compile(rf"{PREFIX}(\w+)-(\d{{8}}T\d{{6}}Z)\.backup", re.ASCII)


def short_id(cluster: str) -> str:
    """Return the part of a cluster's ID that names its files and its repository of apps."""
    return cluster[:12]


def prefix_of(cluster: str) -> str:
    return f"{PREFIX}{short_id(cluster)}-"


def file_name(cluster: str, taken_at: datetime) -> str:
    return f"{prefix_of(cluster)}{taken_at:{_TIME_FORMAT}}.backup"


def parse_name(name: str) -> tuple[str, datetime] | None:
    """Return a file's `short_id` and time; None if no schedule has written it."""
    if (found := _NAME.fullmatch(name)) is None:
        return None
    try:
        return found[1], datetime.strptime(found[2], _TIME_FORMAT).replace(tzinfo=UTC)
    except ValueError:  # no date
        return None


def times_of(cluster: str, names: Iterable[str]) -> list[datetime]:
    """Return the times of a cluster's files among `names`, the oldest first."""
    parsed = filter(None, map(parse_name, names))
    return sorted(time for owner, time in parsed if owner == short_id(cluster))
