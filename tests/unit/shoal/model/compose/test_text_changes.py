"""Setting one value in YAML text preserves the rest."""

import pytest

from shoal.model.compose.text_changes import ABSENT, with_value


@pytest.mark.parametrize(
    ("text", "value", "wanted"),
    [
        ("# ä😀\na:\n    b: 1  # one\n", "$2", "# ä😀\na:\n    b: $$2  # one\n"),
        ("a:\n  c: 1 # one\n\n# d\nd:", [1], "a:\n  c: 1 # one\n  b:\n    - 1\n\n# d\nd:"),
        ("a:\n  b: |\n    x\n\n  c: 1", "no", "a:\n  b: 'no'\n\n  c: 1"),
        ("a:\n  b:\n  - 1\n  # c\n  c: 1", ABSENT, "a:\n  # c\n  c: 1"),
        ("a: {b: 1, c: 2}", ABSENT, "a: {c: 2}"),
        ("a: {c: 2}", "x, y", "a: {b: 'x, y', c: 2}"),
        ("a:\n- c=1\n", "2", "a:\n- c=1\n- b=2\n"),
        ("a: [b=1]", "2", "a: [b=2]"),
        ("a:\nc:", 1, "a:\n  b: 1\nc:"),
        ("x: &x 1\nc: *x", 1, "x: &x 1\nc: *x\na:\n  b: 1"),
        ("x: &x {b: 1}\na: *x", 2, "x: &x {b: 1}\na: *x"),
    ],
)
def test_setting_a_value_preserves_formatting_and_comments(
    text: str, value: object, wanted: str
) -> None:
    assert with_value(text, ("a", "b"), value) == wanted
