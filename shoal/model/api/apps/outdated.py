"""The request and response of `/shoal/v1/outdated`."""

from collections import Counter
from collections.abc import Iterable
from datetime import datetime
from enum import StrEnum

from shoal.model.formats.json_names import FullJSON


class ImageState(StrEnum):
    """The result of a check. An outdated image may have an error too."""

    OUTDATED = "outdated"
    UNKNOWN = "unknown"
    CURRENT = "up to date"
    SKIPPED = "skipped"


class CheckRequest(FullJSON, frozen=True, kw_only=True):
    """Checks one app, or else all but review apps. `no_cache` fetches all tag lists again."""

    app: str = ""
    no_cache: bool = False


class ImageStatus(FullJSON, frozen=True, kw_only=True):
    """The image of one service. docs/reference/json-output.md describes the fields."""

    app: str
    service: str
    image: str
    state: ImageState
    digest: str
    registry_digest: str
    tag_moved: bool
    newest_in_major: str
    newest_in_next_major: str = ""
    newest: str
    other_variant: str = ""
    note: str
    error: str
    checked_at: datetime | None
    tags_listed_at: datetime | None
    rejected: bool = False

    @property
    def newer_tags(self) -> list[str]:
        variant = self.other_variant and f"{self.other_variant} (another variant)"
        found = self.newest_in_major, self.newest_in_next_major, self.newest, variant
        return list(filter(None, dict.fromkeys(found)))

    @property
    def updates(self) -> str:
        """What is available, such as `new digest, 16.4, 17.0`."""
        return ", ".join(["new digest"] * self.tag_moved + self.newer_tags)


class OutdatedReport(FullJSON, frozen=True, kw_only=True):
    """`has_channel`: an alert channel would receive the summary of a daily check."""

    images: tuple[ImageStatus, ...]
    daily: bool
    has_channel: bool
    warning: str = ""


def counts_text(images: Iterable[ImageStatus]) -> str:
    """Return a text such as `2 outdated, 5 up to date`."""
    counts = Counter(image.state for image in images)
    return ", ".join(f"{counts[state]} {state}" for state in ImageState if counts[state])
