"""Which images `docker images` shows, and under which names."""

from datetime import UTC, datetime
from typing import Any

import pytest

from agent.api.images.listing import rows, select, shared_sizes
from agent.images.image import Image, ImageConfig
from shoal.common.engine_http.query import Filters

NOW = datetime(2026, 1, 10, tzinfo=UTC)


def image(name: str, day: int, *tags: str, **more: Any) -> Image:
    return Image(
        id=name,
        manifest_digest="",
        config=ImageConfig(labels={"day": str(day)}),
        architecture="amd64",
        os="linux",
        created=f"2026-01-{day:02}T00:00:00Z",
        repo_tags=tags,
        **more,
    )


EVERY = (
    image("web", 3, "web:1", "r.example:5000/team/web:1"),
    image("step", 2),
    image("old", 1, parent="x"),
    image("cache", 1, is_cache=True),
    image("pulled", 4, repo_digests=("web@sha256:" + "1" * 64,)),
)


@pytest.mark.parametrize(
    ("filters", "every", "shown"),
    [
        ({}, False, "web old pulled"),
        ({}, True, "web step old cache pulled"),
        ({"dangling": ("true",)}, False, "old pulled"),
        ({"dangling": ("false",)}, True, "web"),
        ({"before": ("web",)}, True, "step old cache"),
        ({"since": ("step",)}, False, "web pulled"),
        ({"until": ("2026-01-02", "2026-01-04")}, False, "old"),
        ({"label": ("day=4",)}, False, "pulled"),
        ({"reference": ("web",)}, False, "web pulled"),
        ({"reference": ("*/team/*:1",)}, False, "web"),
        ({"reference": ("*web",)}, False, "web pulled"),
        ({"reference": ("r.*",)}, False, ""),
    ],
)
def test_filters_select_matching_images(
    filters: dict[str, tuple[str, ...]], every: bool, shown: str
) -> None:
    by_id = {listed.id: listed for listed in EVERY}
    found = select(
        EVERY,
        Filters(filters),
        by_id.__getitem__,
        lambda each: each.id == "step",
        now=NOW,
        include_steps=every,
    )
    assert [listed.id for listed in found] == shown.split()


def test_only_the_names_that_match_are_shown() -> None:
    [web] = select(
        EVERY[:1],
        Filters({"reference": ("web:*",)}),
        lambda _: EVERY[0],
        lambda _: False,
        now=NOW,
        include_steps=False,
    )
    assert web.repo_tags == ("web:1",)


def test_shared_size_counts_only_common_layer_chains() -> None:
    one = image("one", 1, layers=("a", "b"), layer_sizes=(1, 2))
    two = image("two", 1, layers=("a", "c"), layer_sizes=(1, 4))
    other = image("other", 1, layers=("b",), layer_sizes=(2,))  # same layer, different parent
    assert shared_sizes([one, two, other]) == {"one": 1, "two": 1, "other": 0}


def test_old_api_versions_get_virtual_size_and_none_tags() -> None:
    [old] = rows([image("one", 1, size=7)], (1, 41), shared=True)
    assert (old["Size"], old["VirtualSize"], old["SharedSize"]) == (7, 7, 0)
    assert old["RepoTags"] == ["<none>:<none>"]
    [new] = rows([image("one", 1, size=7)], (1, 44), shared=False)
    assert "VirtualSize" not in new
    assert (new["SharedSize"], new["RepoTags"]) == (-1, [])
