"""The stored state of an app's image updates. Pure."""

from collections.abc import Iterable, Mapping
from datetime import datetime
from shlex import join

from msgspec import Struct

from shoal.model.objects import KeyedObject


class UpdateFailure(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """Why a scheduled update has not succeeded.

    Attributes:
        after: the last version that a user had released then. The next one ends the failure.
        refusals: how many attempts of this run could not begin; 0 if a rollout has failed.
    """

    message: str
    since: datetime
    after: int
    refusals: int = 0


class ScheduledService(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """`checked` is when its last attempt ended, or else when it got the schedule."""

    schedule: str
    checked: datetime
    failure: UpdateFailure | None = None


class UpdateAttempt(Struct, frozen=True, kw_only=True, gc=False):
    """A scheduled update that has no result yet. Its rollout has `request_id`."""

    request_id: str
    services: tuple[str, ...]
    started: datetime


class ScheduledUpdates(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Keyed by the app. Services have their full names.

    Attributes:
        rejected: by service, the pinned images that have failed or were rolled back.
        unstarted: by service, the images that no task got to run, as after a failed pull.
    """

    table = "app-updates"

    app: str
    services: Mapping[str, ScheduledService] = {}
    attempt: UpdateAttempt | None = None
    rejected: Mapping[str, tuple[str, ...]] = {}
    unstarted: Mapping[str, tuple[str, ...]] = {}


class RolledBackImages(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The pinned images that a user has rolled back, keyed by the app.

    `images` has for each the number of the app's version at that time.
    """

    table = "app-rolled-back-images"

    images: Mapping[str, int]


class RemovedImages(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The images of an app that was removed without its data, keyed by the app.

    Attributes:
        passwords: keyed digests of its databases' passwords, by storage and account.
    """

    table = "app-removed-images"

    images: tuple[str, ...] = ()
    passwords: Mapping[str, str] = {}


def update_command(app: str, services: Iterable[str]) -> str:
    """Return the command that updates only these services, which have their short names."""
    return join(("shoal", "update", *(f"{app}/{service}" for service in sorted(services))))
