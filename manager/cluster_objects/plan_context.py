"""Tells `WriteChecks.admit` what the changes of a deploy's plan do not show."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import NamedTuple


class PlanContext(NamedTuple):
    """The circumstances of a plan.

    Attributes:
        is_dry_run: it will not be carried out, so its images may be yet to be built.
        logins: the `X-Registry-Auth` values that the caller has sent, by service name.
        has_checked_secrets: the services' secrets have passed the check already, with the
            rights of the user who chose them.
    """

    is_dry_run: bool
    logins: Mapping[str, str]
    has_checked_secrets: bool = False


_current: ContextVar[PlanContext | None] = ContextVar("plan", default=None)


def current_plan() -> PlanContext | None:
    return _current.get()


@contextmanager
def planning(context: PlanContext) -> Iterator[None]:
    token = _current.set(context)
    try:
        yield
    finally:
        _current.reset(token)
