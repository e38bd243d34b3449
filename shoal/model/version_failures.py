"""The stored reason of a failed version of an app. Pure."""

from shoal.model.api.apps.deploys import ServiceFailure
from shoal.model.objects import KeyedObject


class VersionFailure(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Why a version has failed, keyed by `<app>/<number>`. Stored values are masked.

    `source` and `created_at` are those of the version, as in its note. `updated_at` is when
    the failure was recorded.

    Attributes:
        is_from_git: a deploy from git has failed, so viewers do not get the record.
        awaits_lines: the last lines of the services' tasks are still to be fetched.
    """

    table = "app-version-failure"

    source: str
    summary: str
    services: tuple[ServiceFailure, ...] = ()
    is_from_git: bool = False
    awaits_lines: bool = False
