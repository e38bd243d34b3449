"""What an agent answers a manager about tags at their registry."""

from datetime import datetime

from shoal.model.formats.json_names import FullJSON

DIGEST_SECONDS, LIST_SECONDS = 20.0, 200.0
"""How long a registry may take for a tag's digest, and for all pages of a tag list."""


class PresentTag(FullJSON, frozen=True, kw_only=True):
    """The digest that a deploy would pin for a tag.

    Attributes:
        has_moved: the digest that was asked about is neither `digest` nor one of its platforms.
        is_local: the image was built, loaded or tagged in the cluster; no registry was asked.
    """

    digest: str
    has_moved: bool
    is_local: bool = False


class NewerTags(FullJSON, frozen=True, kw_only=True):
    """The `NewerVersions` of a tag, and the time of the list that has them."""

    in_major: str
    in_next_major: str = ""
    newest: str
    other_variant: str = ""
    listed_at: datetime
