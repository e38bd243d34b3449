"""Which paths of a project become volumes, and their names."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from manager.apps.compose.conversion import convert
from manager.apps.compose.project_binds import path_below, project_path
from manager.apps.volumes.bind_layout import Layout, layout_of
from shoal.model.errors import InvalidArgument
from tests.unit.manager.apps.bind_project import binding


def layout(*paths: str, known: Layout | None = None, **top: object) -> Layout:
    service = binding(*(f"{path}:/{at}" for at, path in enumerate(paths)))
    app = convert("app", {"services": {"web": service}, **top}, {}, {})
    volumes = known.volumes if known else {}
    return layout_of(app, volumes, volumes, ())


def names(found: Layout) -> dict[str, str]:
    return {path: volume.name for path, volume in found.volumes.items()}


@pytest.mark.parametrize(
    ("path", "name"),
    [
        ("./data", "app_data"),
        ("./data/", "app_data"),
        ("./data/../data", "app_data"),
        ("./db/data", "app_db-data"),
        ("./my data", "app_my-data"),
        ("./.cache", "app_.cache"),
        (".", "app_project"),
        ("..", "app_parent"),
        ("../shared", "app_parent-shared"),
    ],
)
def test_volume_is_named_after_its_path(path: str, name: str) -> None:
    assert list(names(layout(path)).values()) == [name]


def test_declared_volume_keeps_its_name() -> None:
    assert re.fullmatch(
        r"app_data-\w{8}", names(layout("./data", volumes={"data": {}}))["./data"]
    )


def test_paths_outside_the_project_get_separate_volumes() -> None:
    assert names(layout(".", "./data", "../x", "..", "../../y")).keys() == {
        ".",
        "..",
        "../../y",
    }


def test_too_many_paths_are_refused() -> None:
    with pytest.raises(InvalidArgument, match="at most 500 paths"):
        layout(*(f"./{number}" for number in range(501)))


_PARTS = st.sampled_from(
    ["a", "b", "a-b", "a b", "ä", "ö", "project", "parent", "..", "x" * 90]
)
_PATHS = st.lists(_PARTS, max_size=3).map(lambda parts: project_path("/".join([".", *parts])))


@pytest.mark.slow
@given(st.lists(_PATHS, min_size=1, max_size=5), st.lists(_PATHS, max_size=5))
def test_changed_project_keeps_each_path_on_its_volume(old: list[str], new: list[str]) -> None:
    before = layout(*old)
    after = layout(*old[1:], *new, known=before)
    assert len(set(names(after).values())) == len(after.volumes)
    assert all(
        re.fullmatch(r"app_[\w.-]{1,90}", name, re.ASCII) for name in names(after).values()
    )
    for path in (*old[1:], *new):
        assert after.root_of(path) in after.volumes
        if (root := before.root_of(path)) in before.volumes:
            assert after.volumes[after.root_of(path)] == before.volumes[root]
        for inner in before.volumes:
            assert path_below(inner, path) is None or inner in after.volumes
    for path, name in names(after).items():
        assert all(name != other or path == was for was, other in names(before).items())
