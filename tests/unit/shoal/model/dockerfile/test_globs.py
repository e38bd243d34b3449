"""Shell patterns in variable expansion."""

import time

import pytest

from shoal.model.dockerfile import globs
from shoal.model.errors import InvalidArgument


@pytest.mark.parametrize(
    ("value", "pattern", "longest", "left"),
    [
        ("a/b/c", "*/", False, "b/c"),
        ("a/b/c", "*/", True, "c"),
        ("foobar", "foo", False, "bar"),
        ("foobar", "bar", False, "foobar"),
        ("foobar", "f?o", False, "bar"),
        ("*x", r"\*", False, "x"),
        ("ab", "*", False, "ab"),
        ("ab", "*", True, ""),
    ],
)
def test_shortest_or_longest_matching_prefix_is_removed(
    value: str, pattern: str, longest: bool, left: str
) -> None:
    assert globs.without_prefix(value, pattern, longest=longest) == left


@pytest.mark.parametrize(
    ("value", "pattern", "longest", "left"),
    [
        ("a.tar.gz", ".*", False, "a.tar"),
        ("a.tar.gz", ".*", True, "a"),
        ("a.b", "c", False, "a.b"),
        ("ab", "ab", False, ""),
    ],
)
def test_shortest_or_longest_matching_suffix_is_removed(
    value: str, pattern: str, longest: bool, left: str
) -> None:
    assert globs.without_suffix(value, pattern, longest=longest) == left


def test_first_or_all_matches_are_replaced() -> None:
    assert globs.replace_matches("a-b-c", "-", "_", all_matches=False) == "a_b-c"
    assert globs.replace_matches("a-b-c", "-", "_", all_matches=True) == "a_b_c"
    assert globs.replace_matches("abc", "b*", "x", all_matches=True) == "ax"
    assert globs.replace_matches("abc", "", "x", all_matches=True) == "abc"


def test_pathological_pattern_does_not_backtrack_forever() -> None:
    begun = time.process_time()
    assert globs.without_prefix("a" * 2000, "*a" * 200 + "b", longest=True) == "a" * 2000
    assert time.process_time() - begun < 5
    with pytest.raises(InvalidArgument, match="cannot be matched against a pattern"):
        globs.without_prefix("a" * 3000, "*", longest=True)


@pytest.mark.timeout(60)
def test_pathological_replace_pattern_is_fast() -> None:
    for _ in range(100):
        found = globs.replace_matches("a" * 2000, "*a*a*a*a*b", "x", all_matches=True)
        assert found == "a" * 2000
