"""Decides which caches `docker builder prune` and `buildx prune` remove. Pure.

Filters are BuildKit's: `id~=abc,type==exec.cachemount`. All parts of a filter must match, and
any one of several filters. Sizes are limits for the cache as a whole.
"""

import re
from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta

import msgspec

from shoal.common.engine_http.query import Filters
from shoal.model.errors import InvalidArgument

CACHE_MOUNT, LOCAL_SOURCE, STEP = "exec.cachemount", "source.local", "regular"
"""BuildKit's record types: a cache mount, a copy of a context, the result of a step."""

_MAX_LENGTH = 1000
_SELECTOR = re.compile(
    r"""\s*(?P<field>[A-Za-z][\w.]*)
    \s*+(?:(?P<operator>==|!=|~=)\s*+(?P<value>"(?:[^"\\]|\\.)*"|[^,"]*+))?\s*(?:,|$)""",
    re.VERBOSE | re.ASCII,
)


class CacheUsage(msgspec.Struct, frozen=True, kw_only=True):
    """The size and usage of one build cache record."""

    id: str
    description: str
    size: int
    created_at: datetime
    last_used_at: datetime
    usage_count: int
    in_use: bool
    kind: str = CACHE_MOUNT


class PruneRules(msgspec.Struct, frozen=True, kw_only=True):
    """The options of a build cache prune.

    Attributes:
        filters: remove only caches that match any of these filters; empty: all.
        unused_for: keep caches that were used more recently.
        reserved_space: stop pruning when the caches total less than this many bytes.
        max_used_space: remove caches, least recently used first, until they take less than this
            many bytes; 0: no limit.
        min_free_space: remove caches in the same order until the disk has this many free bytes.
    """

    filters: tuple[str, ...] = ()
    unused_for: timedelta = timedelta()
    reserved_space: int = 0
    max_used_space: int = 0
    min_free_space: int = 0


def caches_to_remove(
    caches: Sequence[CacheUsage], rules: PruneRules, now: datetime, free: int
) -> list[CacheUsage]:
    """Return the caches to remove, in order. `free` is the free disk space in bytes.

    Raises:
        InvalidArgument: a filter is invalid.
    """
    removable = [
        cache
        for cache in caches
        if not cache.in_use
        and (not rules.unused_for or cache.last_used_at <= now - rules.unused_for)
        and matches(cache, rules.filters)
    ]
    removable.sort(key=lambda each: each.last_used_at)
    total = sum(cache.size for cache in caches)
    kept = _bytes_to_keep(total, rules, free)
    found = []
    for cache in removable:
        if kept and total < kept:
            break
        found.append(cache)
        total -= cache.size
    return found


def _bytes_to_keep(total: int, rules: PruneRules, free: int) -> int:
    """Return the total size that the caches may keep; 0: remove all that match."""
    limits = [rules.max_used_space] if rules.max_used_space else []
    if rules.min_free_space:
        missing = rules.min_free_space - free
        if missing > 0:
            limits.append(max(total - missing, 0))
        elif not limits:
            limits.append(total + 1)
    return max(min(limits, default=0), rules.reserved_space)


def matches(cache: CacheUsage, filters: Iterable[str]) -> bool:
    """Whether a cache matches any filter; True if there are no filters."""
    given = [text for text in filters if text.strip()]
    if any(len(text) > _MAX_LENGTH for text in given):
        raise InvalidArgument(f"a filter can have {_MAX_LENGTH} characters at most")
    return not given or any(_matches_all(cache, text) for text in given)


def _matches_all(cache: CacheUsage, text: str) -> bool:
    texts = {"id": cache.id, "description": cache.description, "type": cache.kind}
    marks = {"mutable": cache.kind != STEP, "private": True, "inuse": cache.in_use}
    marks |= {"immutable": cache.kind == STEP, "shared": False}
    values = {**texts, **{name: str(mark).lower() for name, mark in marks.items()}}
    found, at = True, 0
    while at < len(text):
        match = _SELECTOR.match(text, at)
        if match is None:
            raise InvalidArgument(
                f"invalid filter {text!r}: it must be FIELD, FIELD==VALUE, FIELD!=VALUE or"
                " FIELD~=PATTERN, separated by commas"
            )
        at = match.end()
        field, operator, value = match["field"], match["operator"], match["value"] or ""
        if value.startswith('"'):
            value = re.sub(r"\\(.)", r"\1", value[1:-1])
        value = value.strip()
        if operator is None:
            found &= field in texts or marks.get(field, False)
        elif operator == "!=":
            found &= values.get(field) != value
        elif operator == "==":
            found &= values.get(field) == value
        else:
            found &= field in texts and Filters({field: (value,)}).pattern(field, texts[field])
    return found
