"""Whole Dockerfiles."""

import pytest

from shoal.model.dockerfile.stages import parse_dockerfile, target_number, up_to, with_labels
from shoal.model.errors import InvalidArgument

_TWO = parse_dockerfile("ARG v=1\nFROM a:$v AS one\nRUN x\nFROM one\nCMD y\nUSER z")


def test_stages_and_global_args_are_parsed() -> None:
    assert [arg.text for arg in _TWO.global_args] == ["ARG v=1"]
    assert [(s.image, s.name, len(s.steps)) for s in _TWO.stages] == [
        ("a:$v", "one", 1),
        ("one", "", 2),
    ]
    assert _TWO.step_count == 6


def test_target_selects_stage_by_name_or_number() -> None:
    assert [target_number(_TWO, name) for name in ("ONE", "0", "", "1")] == [0, 0, 1, 1]
    assert [s.name for s in up_to(_TWO, 0).stages] == ["one"]
    assert up_to(_TWO, 1) == _TWO
    with pytest.raises(InvalidArgument, match='target stage "two" could not be found'):
        target_number(_TWO, "two")


def test_build_labels_are_appended_to_target_stage() -> None:
    steps = with_labels(_TWO, {"b": "2", "a": "$v"}, 1).stages[-1].steps
    assert [step.text for step in steps[2:]] == ["LABEL a=$v", "LABEL b=2"]
    assert steps[-1].is_literal
    assert with_labels(_TWO, {}, 1) is _TWO


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", r"the Dockerfile \(D\) cannot be empty"),
        ("#", "failed to parse D: file with no instructions"),
        ("RUN a", "no build stage in current context"),
        ("FROM a\n\nCOPY b", "dockerfile parse error on line 3: COPY requires"),
    ],
)
def test_invalid_dockerfile_is_rejected(text: str, reason: str) -> None:
    with pytest.raises(InvalidArgument, match=reason):
        parse_dockerfile(text, "D")


@pytest.mark.slow
@pytest.mark.timeout(60)
def test_parsing_scales_to_many_instructions() -> None:
    """The time is linear in their number, not quadratic."""
    found = parse_dockerfile("FROM a\n" + "ENV a b\n" * 100_000)
    assert found.step_count == 100_001
