"""Stages that instructions refer to."""

import pytest

from shoal.model.dockerfile.instructions import parse
from shoal.model.dockerfile.lines import parse_line
from shoal.model.dockerfile.stage_references import changes_files, find_stage, references
from shoal.model.dockerfile.stages import parse_dockerfile

_STAGES = parse_dockerfile("FROM a AS one\nFROM b\nFROM c AS one\nFROM d AS two").stages


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("COPY a b", []),
        ("COPY --from=one a b", ["one"]),
        ("RUN --mount=type=cache,target=/c true", []),
        ("RUN --mount=from=one,target=/a --mount=target=/b,from=2 true", ["one", "2"]),
        ('RUN --mount="type=bind,from=x" true', ["x"]),
    ],
)
def test_copy_and_mount_from_are_stage_references(text: str, names: list[str]) -> None:
    assert list(references(parse(parse_line(text)))) == names


def test_stage_is_found_by_name_or_number() -> None:
    found = [find_stage(_STAGES, name) for name in ("one", "TWO", "1", "9", "other", "")]
    assert found == [2, 3, 1, 9, None, None]


def test_only_run_copy_add_and_workdir_change_files() -> None:
    texts = ("RUN a", "COPY a b", "ADD a b", "WORKDIR /a", "ENV a=b", "USER a")
    assert [changes_files(parse(parse_line(text))) for text in texts] == [True] * 4 + [
        False
    ] * 2
