"""Quotes, escapes and variables in the words of a Dockerfile."""

import pytest

from shoal.model.dockerfile import words
from shoal.model.errors import InvalidArgument

_GIVEN = {"foo": "bar", "empty": "", "two": "a  b", "path": "x/y/z"}


@pytest.mark.parametrize(
    ("written", "means"),
    [
        ("plain", "plain"),
        ("$foo", "bar"),
        ("${foo}d", "bard"),
        (r"\$foo", "$foo"),
        ("'$foo'", "$foo"),
        ('"$foo x"', "bar x"),
        (r'"\$foo \x"', r"$foo \x"),
        (r"'abc\\def'", r"abc\\def"),
        (r'"abc\\def"', r"abc\def"),
        ("$none", ""),
        ("${none:-a b}", "a b"),
        ("${none-$foo}", "bar"),
        ("${empty-x}", ""),
        ("${empty:-x}", "x"),
        ("${foo:+yes}", "yes"),
        ("${none:+yes}", ""),
        ("${empty+yes}", "yes"),
        ("${path#*/}", "y/z"),
        ("${path##*/}", "z"),
        ("${path%/*}", "x/y"),
        ("${path%%/*}", "x"),
        ("${path/y/w}", "x/w/z"),
        (r"${path//\//-}", "x-y-z"),
        ("a$", "a$"),
        ("$1x", "x"),
        ("two  words", "two  words"),
    ],
)
def test_quotes_escapes_and_variables_are_expanded(written: str, means: str) -> None:
    assert words.expand(written, _GIVEN) == means


@pytest.mark.parametrize(
    ("written", "reason"),
    [
        ("'a", "matching single-quote"),
        ('"a', "matching double-quote"),
        ("${foo", "unsupported modifier"),
        ("${}", "bad substitution"),
        ("${foo:-a", "missing '}'"),
        ("${foo:x}", r"unsupported modifier \(:x\)"),
        ("${none:?must be said}", "none: must be said"),
        ("${empty:?}", "is not allowed to be empty"),
        ("${none?}", "is not allowed to be unset"),
        ("${none:-" * 1000 + "}" * 1000, "nested over 100 deep"),
    ],
)
def test_malformed_word_is_rejected(written: str, reason: str) -> None:
    with pytest.raises(InvalidArgument, match=reason):
        words.expand(written, _GIVEN)


def test_custom_escape_character_is_honored() -> None:
    assert words.expand("`$foo c:\\x", _GIVEN, "`") == "$foo c:\\x"


def test_unquoted_variable_is_split_into_words() -> None:
    assert words.expand_words("$two 'c d'", _GIVEN) == ["a", "b", "c d"]


def test_split_keeps_quotes_and_escapes() -> None:
    assert words.split(r"""a='b c' d="e \" f" g\ h""") == ["a='b c'", r'd="e \" f"', r"g\ h"]


def test_oversized_expansion_is_rejected() -> None:
    with pytest.raises(InvalidArgument, match="expand to more than"):
        words.expand("$a$a$a", {"a": "x" * (1 << 19)})
