"""Which image tag each service of an app follows. It parses files, so use a thread.

It reads the label with the image as it was written, the Compose files, and the manual edits.
The label alone shows no hotfix within a tag, because the docker CLI adds a digest by itself.
"""

from collections.abc import Mapping
from enum import StrEnum

from msgspec import Struct

from manager.apps.files.uses import ImageKeys, UseFinder
from manager.apps.history.edits_outside_files import has_hotfix
from manager.apps.history.history_store import read_history
from manager.apps.history.releases import History
from manager.apps.history.source_history import SourceHistory
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.apps.names import built_image_name, service_key
from shoal.model.apps.versions import short_name
from shoal.model.defaults import image_of
from shoal.model.errors import InvalidArgument
from shoal.model.formats.image_reference import parse_reference
from shoal.model.stack_labels import IMAGE_LABEL


class Fixed(StrEnum):
    """Why a service follows no tag. The value continues "service web keeps its image: "."""

    BUILT = "a deploy builds it"
    DIGEST = "it was given with a digest"
    HOTFIX = "it was set outside the Compose file, and stays until the next deploy"
    NEVER_PULLED = "it has pull_policy: never"


class FollowedTag(Struct, frozen=True, kw_only=True):
    """The image of a service.

    Attributes:
        tag: its name without the digest, such as `postgres:16`; empty if it has no tag.
        fixed: why no update moves it; None if it follows `tag`.
        is_pulled_once: it has `pull_policy: missing`, so no schedule moves it.
        has_platform: its platform comes from the Compose file, and not from the image.
        restarts_with: the keys of its dependencies that have `restart: true`.
    """

    tag: str
    fixed: Fixed | None = None
    is_pulled_once: bool = False
    has_platform: bool = False
    restarts_with: frozenset[str] = frozenset()


def followed_tags(view: View, sealer: Sealer, app: str) -> dict[str, FollowedTag]:
    """Return the image of each service of an app, by the service's full name."""
    history, finder = read_history(view, app), UseFinder()
    sources = SourceHistory(view, sealer, history)
    keys = {
        name: finder.of(sources.of(spec), spec).image for name, spec in history.live.items()
    }
    built, found = _built_tags(history, keys), {}
    for name, spec in history.live.items():
        tag, fixed = _tag(image_of(spec)), None
        written = spec.labels.get(IMAGE_LABEL, "")
        if tag in built or keys[name].is_built:
            fixed = Fixed.BUILT
        elif not tag or "@" in written:
            fixed = Fixed.DIGEST
        elif tag != _tag(written) or has_hotfix(view, app, spec):
            fixed = Fixed.HOTFIX
        elif keys[name].pull_policy == "never":
            fixed = Fixed.NEVER_PULLED
        found[name] = FollowedTag(
            tag=tag,
            fixed=fixed,
            is_pulled_once=keys[name].pull_policy in ("missing", "if_not_present"),
            has_platform=keys[name].has_platform,
            restarts_with=keys[name].restarts_with,
        )
    return found


def _tag(image: str) -> str:
    try:
        reference = parse_reference(image).tagged()
    except InvalidArgument:  # an image's ID, or no label
        return ""
    return f"{reference.familiar_name}:{reference.tag}" if reference.tag else ""


def _built_tags(history: History, keys: Mapping[str, ImageKeys]) -> set[str]:
    """Other services may use a built image. Without files, only its default name shows it."""
    return {
        tag
        for name, spec in history.live.items()
        if (tag := _tag(image_of(spec)))
        if keys[name].is_built
        or (
            keys[name].is_built is None
            and service_key(tag) == f"{built_image_name(history.app, short_name(spec))}:latest"
        )
    }
