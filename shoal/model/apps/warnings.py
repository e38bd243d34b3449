"""Warnings of a deploy: notices that the user should act on. Pure.

They travel as notices with a prefix, so that older clients show them too. Current clients print
them after everything else.
"""

from collections.abc import Iterable

_PREFIX = "warning: "


def warning_notices(warnings: Iterable[str]) -> tuple[str, ...]:
    """Return the notice of each different warning."""
    return tuple(dict.fromkeys(_PREFIX + warning for warning in warnings))


def is_warning(notice: str) -> bool:
    return notice.startswith(_PREFIX)


def warnings_in(notices: Iterable[str]) -> tuple[str, ...]:
    """Return the warnings among the notices, without their prefix."""
    return tuple(dict.fromkeys(n.removeprefix(_PREFIX) for n in notices if is_warning(n)))


def warnings_last(notices: Iterable[str]) -> tuple[str, ...]:
    """Return each different notice once, with the warnings at the end."""
    return tuple(sorted(dict.fromkeys(notices), key=is_warning))
