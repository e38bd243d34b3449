"""Selects images for `docker images` and converts them to rows. Pure.

With a `reference` filter, an image is listed under its matching names only.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from fnmatch import fnmatchcase
from typing import Any

from msgspec.structs import replace

from agent.images.image import Image, parse_rfc3339, unix_seconds
from agent.images.project_files import holds_project_files
from shoal.common.engine_http.query import Filters
from shoal.common.engine_http.timestamps import parse_datetime
from shoal.common.engine_http.versions import Version
from shoal.model.formats.image_reference import without_digest

FILTERS = frozenset({"before", "dangling", "label", "reference", "since", "until"})


def select(
    images: Iterable[Image],
    filters: Filters,
    find: Callable[[str], Image],
    has_children: Callable[[Image], bool],
    *,
    now: datetime,
    include_steps: bool,
) -> list[Image]:
    """Return the images that match, with their matching names.

    `find` looks up the images that the filters `before` and `since` name. `include_steps` adds
    the images of build steps, and the uploaded files of projects.
    """
    created_before = [parse_rfc3339(find(text).created) for text in filters.get("before")]
    created_before += [parse_datetime(text, "until", now) for text in filters.get("until")]
    created_after = [parse_rfc3339(find(text).created) for text in filters.get("since")]
    dangling = filters.boolean("dangling")
    found = []
    for image in images:
        created = parse_rfc3339(image.created)
        if any(limit and not (created and created < limit) for limit in created_before):
            continue
        if any(limit and not (created and created > limit) for limit in created_after):
            continue
        if not filters.labels(image.config.labels or {}):
            continue
        shown = _with_matching_names(image, filters.get("reference"))
        if "reference" in filters and not (shown.repo_tags or shown.repo_digests):
            continue
        if dangling is not None and dangling == bool(shown.repo_tags):
            continue
        is_named = bool(shown.repo_tags or shown.repo_digests)
        is_internal = image.is_cache or has_children(image) or holds_project_files(image)
        if is_named or not is_internal or (include_steps and not dangling):
            found.append(shown)
    return found


def rows(images: Sequence[Image], version: Version, *, shared: bool) -> list[dict[str, Any]]:
    """Return the images' rows for an API version; `shared` adds shared sizes."""
    sizes = shared_sizes(images) if shared else {}
    return [_row(image, version) | {"SharedSize": sizes.get(image.id, -1)} for image in images]


def _row(image: Image, version: Version) -> dict[str, Any]:
    row: dict[str, Any] = {
        "Id": image.id,
        "ParentId": image.parent,
        "RepoTags": list(image.repo_tags),
        "RepoDigests": list(image.repo_digests),
        "Created": unix_seconds(image.created),
        "Size": image.size,
        "Labels": dict(image.config.labels or {}) or None,
        "Containers": -1,
    }
    if version < (1, 44):
        row["VirtualSize"] = image.size
    if version < (1, 43) and not image.names:
        row |= {"RepoTags": ["<none>:<none>"], "RepoDigests": ["<none>@<none>"]}
    return row


def shared_sizes(images: Sequence[Image]) -> dict[str, int]:
    """Return, by image id, how many bytes each image shares with others."""
    uses = Counter(stack for image in images for stack in _stacks(image))
    return {
        image.id: sum(
            size
            for stack, size in zip(_stacks(image), image.layer_sizes, strict=True)
            if uses[stack] > 1
        )
        for image in images
    }


def _stacks(image: Image) -> list[tuple[str, ...]]:
    """Return each layer with those below it; only equal chains share storage."""
    return [image.layers[: number + 1] for number in range(len(image.layers))]


def _with_matching_names(image: Image, patterns: Sequence[str]) -> Image:
    if not patterns:
        return image
    return replace(
        image,
        repo_tags=tuple(
            tag
            for tag in image.repo_tags
            if _matches_any(tag, tag.rpartition(":")[0], patterns)
        ),
        repo_digests=tuple(
            digest
            for digest in image.repo_digests
            if _matches_any(digest, without_digest(digest), patterns)
        ),
    )


def _matches_any(full: str, repository: str, patterns: Sequence[str]) -> bool:
    return any(
        _matches_pattern(name, pattern) for name in (full, repository) for pattern in patterns
    )


def _matches_pattern(name: str, pattern: str) -> bool:
    """Whether a name matches a shell pattern; `*` does not match a slash."""
    parts, wanted = name.split("/"), pattern.replace("[^", "[!").split("/")
    return len(parts) == len(wanted) and all(map(fnmatchcase, parts, wanted, strict=True))
