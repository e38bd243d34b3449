"""Notices about a project, and the wire format of warnings, which the user should act on. Pure.

A manager keeps warnings in fields of their own, and sends them as notices with a prefix.
Clients print them after everything else.
"""

from collections.abc import Iterable
from typing import NamedTuple, override

_PREFIX = "warning: "
_DOWNTIME = "downtime: "
_PASSWORD = "database password: "  # noqa: S105 - a heading


class Notice(NamedTuple):
    """A sentence, with the position in a file or the field that it is about, if any."""

    sentence: str
    place: str = ""

    @override
    def __str__(self) -> str:
        return f"{self.place}: {self.sentence}" if self.place else self.sentence


def warning_notices(warnings: Iterable[str]) -> tuple[str, ...]:
    """Return the notice of each different warning."""
    return tuple(dict.fromkeys(_PREFIX + warning for warning in warnings))


def is_warning(notice: str) -> bool:
    return notice.startswith(_PREFIX)


def downtime_warning(service: str, gap: str) -> str:
    """Return the warning that a change makes a service unavailable for a while."""
    return f"{_DOWNTIME}service {service}: {gap}"


def is_downtime(notice: str) -> bool:
    """Whether a warning announces downtime. Clients print those before the change begins."""
    return notice.startswith(_PREFIX + _DOWNTIME)


def password_warning(service: str, text: str) -> str:
    """Return the warning that a database will not notice the change of its password."""
    return f"{_PASSWORD}service {service}: {text}"


def comes_first(notice: str) -> bool:
    """Whether clients print a warning before a change's progress, and not after its result."""
    return is_downtime(notice) or notice.startswith(_PREFIX + _PASSWORD)


def warning_of(notice: str) -> str:
    return notice.removeprefix(_PREFIX)
