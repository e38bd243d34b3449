"""Which cache mounts are removed."""

from datetime import UTC, datetime, timedelta

import pytest

from agent.build.builder.cache.pruning import CacheUsage, PruneRules, caches_to_remove, matches
from shoal.model.errors import InvalidArgument

NOW = datetime(2026, 1, 10, tzinfo=UTC)


def cache(name: str, size: int, days: int, *, in_use: bool = False) -> CacheUsage:
    """Return a cache that was used some days ago."""
    used = NOW - timedelta(days=days)
    return CacheUsage(
        id=name,
        description=f'cached mount /{name} with id "x,y"',
        size=size,
        created_at=used,
        last_used_at=used,
        usage_count=1,
        in_use=in_use,
    )


CACHES = [cache("abc", 10, 1), cache("abd", 20, 5), cache("busy", 40, 9, in_use=True)]


@pytest.mark.parametrize(
    ("rules", "found"),
    [
        (PruneRules(), "abd abc"),
        (PruneRules(filters=("", "id~=^abc")), "abc"),
        (PruneRules(filters=("id==abc", "id==abd,type==exec.cachemount")), "abd abc"),
        (PruneRules(unused_for=timedelta(days=2)), "abd"),
        (PruneRules(max_used_space=60), "abd"),
        (PruneRules(max_used_space=1), "abd abc"),
        (PruneRules(max_used_space=1, reserved_space=60), "abd"),
        (PruneRules(reserved_space=100), ""),
        (PruneRules(min_free_space=1000), ""),
        (PruneRules(min_free_space=1015), "abd"),
        (PruneRules(min_free_space=9000), "abd abc"),
    ],
)
def test_least_recently_used_caches_are_removed_first(rules: PruneRules, found: str) -> None:
    removed = caches_to_remove(CACHES, rules, NOW, 1000)
    assert [usage.id for usage in removed] == found.split()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("mutable", True),
        ("immutable", False),
        ("inuse", False),
        ("private, type != regular", True),
        ("inuse==false,shared!=true", True),
        ("inuse==true", False),
        ("parents==x", False),
        ("label==x", False),
        ('description~="/abc with"', True),
        (r'description=="cached mount /abc with id \"x,y\""', True),
    ],
)
def test_filters_match_cache_fields(text: str, expected: bool) -> None:
    assert matches(CACHES[0], [text]) == expected


@pytest.mark.parametrize("text", ["=x", "id=", 'id==a b"', "id~=" + "z{1000}" * 70, "x" * 1001])
def test_invalid_filters_are_rejected(text: str) -> None:
    with pytest.raises(InvalidArgument, match="filter"):
        matches(CACHES[0], [text])
