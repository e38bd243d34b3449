"""How `shoal env set` reads its arguments and standard input."""

import io

import pytest

from shoal.cli.settings.env import parse_assignments
from shoal.model.errors import InvalidArgument


def test_value_is_everything_after_the_first_equals_sign():
    assert parse_assignments(["A=b=c", "EMPTY=", "A=b=c"]) == {"A": "b=c", "EMPTY": ""}


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["KEY", "hush"], "argument 1 has no ="),
        (["KEY=two", "hush"], "argument 2 has no ="),
        (["hush!=1"], "a variable's name has"),
        (["A=hush", "A=other"], "A is given twice"),
    ],
)
def test_wrong_arguments_are_refused_without_repeating_them(words, message):
    with pytest.raises(InvalidArgument, match=message) as raised:
        parse_assignments(words)
    assert "hush" not in str(raised.value)


@pytest.mark.parametrize(
    ("content", "value"),
    [
        (b"word\n", "word"),
        (b"a\rb", "a\rb"),
        ("größe\r\n".encode("utf-8-sig"), "größe"),
        (b"a\nb\n", "a\nb\n"),
    ],
)
def test_single_name_takes_its_value_from_standard_input(monkeypatch, content, value):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(content)))
    assert parse_assignments(["KEY"]) == {"KEY": value}


def test_empty_standard_input_is_no_value(monkeypatch):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"\n")))
    with pytest.raises(InvalidArgument, match="no value for KEY"):
        parse_assignments(["KEY"])


@pytest.mark.parametrize("content", [b"a\0b", b"a\0b\0", b"\0a", b"ab\0"])
def test_null_byte_on_standard_input_is_refused(monkeypatch, content):
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(content)))
    with pytest.raises(InvalidArgument, match="has a null character"):
        parse_assignments(["KEY"])
