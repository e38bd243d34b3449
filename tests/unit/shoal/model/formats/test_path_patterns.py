"""Which paths a shell pattern matches."""

import pytest

from shoal.model.formats.path_patterns import PathPattern


@pytest.mark.parametrize(
    ("pattern", "matched", "others"),
    [
        ("", [""], ["a"]),
        ("*", ["", "a", ".b"], ["a/b"]),
        ("a*c", ["ac", "abbc", "acc"], ["ab", "a/c"]),
        ("?.go", ["a.go"], [".go", "/.go"]),
        ("**", ["", "a/b/c"], []),
        ("**/c", ["c", "a/b/c"], ["a/bc", "c/d"]),
        ("a/**/c", ["a/c", "a/b/b/c"], ["ac", "a/bc"]),
        ("a/**/**/*.c", ["a/.c", "a/b/b.c"], ["a/b/c"]),
        ("***b", ["a/b"], ["a"]),
        ("[a-cx]", ["b", "x"], ["d", "ab"]),
        ("[^a-c]", ["d"], ["a", "/"]),
        (r"[\]\-]", ["]", "-"], ["\\"]),
        ("[]a]", ["]", "a"], ["b"]),
        ("[a", ["[a"], ["a"]),
        (r"\!\^\*", ["!^*"], ["!^a"]),
        ("a\\", ["a\\"], ["a"]),
    ],
)
def test_pattern_matches_only_the_expected_paths(
    pattern: str, matched: list[str], others: list[str]
) -> None:
    found = PathPattern(pattern)
    assert [path for path in (*matched, *others) if found.matches(path)] == matched


@pytest.mark.parametrize(
    "pattern", ["*a" * 500 + "b", "*" * 60_000 + "b", "**/" * 20_000 + "b"]
)
def test_pathological_patterns_match_quickly(pattern: str) -> None:
    """A backtracking matcher would never finish the first pattern."""
    assert not PathPattern(pattern).matches("a" * 4000 + "x")
