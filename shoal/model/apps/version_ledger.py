"""What has worked and what has failed in an app. Pure.

The specs are in the app's versions, so this record only refers to them by number.
"""

from collections.abc import Mapping
from datetime import datetime

from msgspec import Struct, field

from shoal.model.apps.versions import AppVersion
from shoal.model.objects import EPOCH, KeyedObject

FAILED, ANSWERED, SUCCEEDED = "failed", "answered", "succeeded"
"""The outcomes of an `Attempt`. Answered: it failed, and a rollback found nothing to undo."""


class VersionFacts(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """How a version relates to the others. Numbers are in the order of the services' names.

    Attributes:
        created_at: of the version. Numbers start again after an app's removal.
        releases: for each service, the version that introduced its spec apart from settings.
        sources: for each service, the version with its files and values; empty for this one.
        values: for each service, a checksum of its values of the settings that it shares with
            others; empty if unknown.
        behind: the services that a failed release did not reach, while it reached others.
        stale: the services that lack a value that others have.
        unproven: the services whose release has not been seen to work.
        awaited: those of them that an Engine API client has changed in this version, or that
            have failed after its deploy. It is deployed once they work.
        confirmed: services that are behind no longer.
        untried: the services that needed no task when they got their spec, until it works.
        refuted: those that have failed outside a rollout, and are not in `failed_values` yet.
        is_restored: its values have failed only in cron jobs; or it is a rollback that has
            failed only in jobs, or in services that it did not change.
        awaits_nodes: it has failed only because services that it did not change had no node.
    """

    created_at: datetime
    releases: tuple[int, ...] = ()
    sources: tuple[int, ...] = ()
    values: tuple[int, ...] = ()
    behind: tuple[str, ...] = ()
    stale: tuple[str, ...] = ()
    unproven: tuple[str, ...] = ()
    awaited: tuple[str, ...] = ()
    # COMPAT(stored 0.4): Only 0.4 writes it.
    confirmed: tuple[str, ...] = ()
    untried: tuple[str, ...] = ()
    refuted: tuple[str, ...] = ()
    is_restored: bool = False
    awaits_nodes: bool = False


class Attempt(Struct, frozen=True, gc=False):
    """The outcome of a deploy that added no version; `after` was the newest one then."""

    after: int
    outcome: str


class Author(Struct, frozen=True, gc=False):
    """Who set a value."""

    name: str
    is_app_user: bool
    is_admin: bool = False


class AppLedger(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Keyed by the app. Services have their full names, and values are named by digests.

    Attributes:
        working: by service, a version that has its last spec that worked.
        unanswered: by service, a version whose spec ran but did not respond.
        rolled_back_at: when the last update began whose automatic rollback is accounted for.
        judged: the `uid` of the last rollout whose failures are in `failed_values`.
        authors: of values that are no longer stored, but may still run.
    """

    table = "app-state"

    versions: Mapping[int, VersionFacts] = field(default_factory=dict)
    working: Mapping[str, int] = field(default_factory=dict)
    unanswered: Mapping[str, int] = field(default_factory=dict)
    attempt: Attempt | None = None
    # COMPAT(stored 0.4): Only 0.4 writes it.
    rolled_back_at: datetime = EPOCH
    judged: str = ""
    failed_values: tuple[str, ...] = ()
    authors: Mapping[str, Author] = field(default_factory=dict)

    def knows(self, version: AppVersion) -> bool:
        """Whether it describes this version."""
        # COMPAT(stored 0.3): Managers before 0.4 add versions without the ledger.
        facts = self.versions.get(version.number)
        return facts is not None and facts.created_at == version.created_at
