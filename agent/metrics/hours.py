"""Sums up the chart file of minutes into a second one, whose slots are hours. Blocking.

A chart adds up the maxima of memory, which can exceed what was used at any one time.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence

import msgspec

from agent.metrics.chart_file import ChartFile
from shoal.model.api.charts import KEPT_HOURS, MINUTES_PER_HOUR, Usage


def fill_hours(minutes: ChartFile, hours: ChartFile, present_hour: int) -> None:
    """Write each finished hour that is missing, also those from before a long power cut."""
    recorded = {minute // MINUTES_PER_HOUR for minute in minutes.indexes()}
    for hour in sorted(recorded):
        if present_hour - KEPT_HOURS < hour < present_hour and hours.rows(hour) is None:
            first = hour * MINUTES_PER_HOUR
            slots = map(minutes.rows, range(first, first + MINUTES_PER_HOUR))
            if measured := [rows for rows in slots if rows is not None]:
                hours.write_rows(hour, _by_service(measured))


def _by_service(minutes: Sequence[Mapping[bytes, Usage]]) -> dict[bytes, Usage]:
    used = defaultdict[bytes, list[Usage]](list)
    for rows in minutes:
        for key, usage in rows.items():
            used[key].append(usage)
    return {key: hour_of(usages, len(minutes)) for key, usages in used.items()}


def hour_of(usages: Sequence[Usage], measured_minutes: int) -> Usage:
    """Return the maximum of memory, the sum of restarts, and the mean of the rest."""
    columns = zip(*map(msgspec.structs.astuple, usages), strict=True)
    hour = Usage(*(sum(column) / measured_minutes for column in columns))
    hour.memory = max(usage.memory for usage in usages)
    hour.restarts = sum(usage.restarts for usage in usages)
    return hour
