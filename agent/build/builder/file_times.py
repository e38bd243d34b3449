"""File times in built images: the real ones, unless the build has SOURCE_DATE_EPOCH.

`make`, cargo and web servers rely on real times. For reproducible builds, SOURCE_DATE_EPOCH
sets the image's creation time and caps file times.
"""

from collections.abc import Iterable
from datetime import UTC, datetime

from agent.engine.files.copy import LayerTimes

_VARIABLE = "SOURCE_DATE_EPOCH"


def command_times(epoch: int | None, now: datetime) -> LayerTimes:
    """Return the file timestamp rules for the layer of a RUN starting now.

    The previous step may have ended in the same second. Files written in that second keep their
    exact time, so that they are newer than that step's files.
    """
    return LayerTimes(latest=epoch, exact_second=int(now.timestamp()))


def creation_time(epoch: int | None) -> str:
    """Return the time for an image's configuration; empty: the current time."""
    if epoch is None:
        return ""
    return datetime.fromtimestamp(epoch, UTC).isoformat().replace("+00:00", "Z")


def time_variable(epoch: int | None, environment: Iterable[str]) -> tuple[str, ...]:
    """Return the SOURCE_DATE_EPOCH variable to add to a RUN's environment, if any.

    Compilers write it into their output instead of the current time. Python needs this: it
    ignores compiled modules whose recorded time differs from that of their sources in the
    layer.
    """
    if epoch is None or any(entry.startswith(f"{_VARIABLE}=") for entry in environment):
        return ()
    return (f"{_VARIABLE}={epoch}",)
