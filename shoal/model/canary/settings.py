"""The labels behind `x-shoal-release`. Pure."""

from collections.abc import Mapping
from contextlib import suppress
from enum import StrEnum

import msgspec

from shoal.model.formats.numbers import parse_integer_in_range
from shoal.model.formats.units import parse_duration
from shoal.model.shoal_labels import unknown_label

PREFIX = "io.shoal.release."
SHARE_LABEL = f"{PREFIX}share"
"""Service label (`10%`): A [canary's](docs/reference/canaries.md#canary-settings) share of
visitors.
"""
DURATION_LABEL = f"{PREFIX}duration"
"""Service label (`1m`): How long a canary runs, even if it shows no harm."""
JUDGE_LABEL = f"{PREFIX}judge"
"""Service label (`errors`): What a canary is judged by: `all` (errors and response times,
the default), `errors` or `off`.
"""
MAX_SHARE = 99
MIN_SECONDS = 5
MAX_SECONDS = 3600
_USUAL_SECONDS = 30.0


class Judged(StrEnum):
    """What rolls a canary back. With `off` there is no automatic canary either."""

    ALL = "all"
    ERRORS = "errors"
    OFF = "off"


class CanarySettings(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """The settings of a service's canaries. The judge chooses what is None."""

    share: int | None = None
    seconds: float | None = None
    judge: Judged = Judged.ALL

    @property
    def duration(self) -> float:
        """Without `seconds`, a canary that shows no harm ends before this time."""
        return self.seconds or _USUAL_SECONDS


def parse_share(text: str) -> int:
    """Parse `10` or `10%`, or raise ValueError with a message for the user."""
    share = parse_integer_in_range(text.strip().removesuffix("%").rstrip(), 1, MAX_SHARE)
    if share is None:
        raise ValueError(f"expected a whole percentage from 1 to {MAX_SHARE}, such as 10%")
    return share


def _parse_seconds(text: str) -> float:
    with suppress(ValueError):
        if (
            MIN_SECONDS
            <= (seconds := parse_duration(text.strip().lower()) / 1e9)
            <= MAX_SECONDS
        ):
            return seconds
    raise ValueError(f"expected a duration from {MIN_SECONDS}s to 1h, such as 30s or 2m")


def _parse_judge(text: str) -> Judged:
    with suppress(ValueError):
        return Judged(text.strip().lower())
    raise ValueError("expected all (errors and slowness), errors or off")


_FIELDS = {
    SHARE_LABEL: ("share", parse_share),
    DURATION_LABEL: ("seconds", _parse_seconds),
    JUDGE_LABEL: ("judge", _parse_judge),
}


def label_correction(name: str, text: str) -> str:
    """Return the error message for a label under `PREFIX`, or "" if it is valid."""
    if name not in _FIELDS:
        return unknown_label(name, _FIELDS, PREFIX)
    try:
        _FIELDS[name][1](text)
    except ValueError as error:
        return str(error)
    return ""


def canary_settings(labels: Mapping[str, str]) -> CanarySettings:
    """Return the settings. Invalid labels are skipped."""
    # COMPAT(stored 0.2): Managers before 0.3 accept invalid labels.
    values = {
        field: parse(labels[name])
        for name, (field, parse) in _FIELDS.items()
        if name in labels and not label_correction(name, labels[name])
    }
    return msgspec.convert(values, CanarySettings)
