"""The stored results of `shoal outdated`, and its daily check. Pure."""

from collections.abc import Mapping
from datetime import datetime

from msgspec import Struct, convert, field

from shoal.model.objects import KeyedObject

DAILY = "daily"


class ImageCheck(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """What its registry said about a service's image.

    Attributes:
        image: as in the service's spec at the time of the check.
        present: the digest to which the tag pointed.
        is_skipped: the image does not come from a tag at a registry.
        note: why it is skipped, or why `shoal update` keeps it.
        error: why a part of the result is unknown.
    """

    image: str
    present: str = ""
    has_moved: bool = False
    in_major: str = ""
    newest: str = ""
    listed_at: datetime | None = None
    is_skipped: bool = False
    note: str = ""
    error: str = ""


class AppImageChecks(KeyedObject, frozen=True, kw_only=True, gc=False):
    """An app's last check, by the full names of its services."""

    table = "image-checks"

    checked_at: datetime
    services: Mapping[str, ImageCheck] = field(default_factory=dict)


class FurtherTags(Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """The `NewerVersions` for which an `ImageCheck` has no fields."""

    in_next_major: str = ""
    other_variant: str = ""


class CheckResult(ImageCheck, frozen=True, kw_only=True, gc=False):
    """Both stored parts of a check."""

    further: FurtherTags = FurtherTags()

    @property
    def check(self) -> ImageCheck:
        return convert(self, ImageCheck, from_attributes=True)


class AppFurtherTags(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Completes the `AppImageChecks` that has the same `checked_at`."""

    table = "image-check-tags"

    checked_at: datetime
    services: Mapping[str, FurtherTags] = field(default_factory=dict)


class DailyImageCheck(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Exists while the daily check is on, and holds its last summary.

    Attributes:
        findings: a hash of each finding. Only a new one causes a new summary.
        summary_id: the ID of the summary's messages; empty without findings.
        sent_to: the alert channels that have received it.
    """

    table = "image-check"

    checked_at: datetime | None = None
    findings: tuple[str, ...] = ()
    summary_id: str = ""
    title: str = ""
    lines: tuple[str, ...] = ()
    sent_to: tuple[str, ...] = ()
