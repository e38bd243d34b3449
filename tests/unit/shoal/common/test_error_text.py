"""Errors may quote any input; they are displayed as one terminal-safe line."""

import pytest

from shoal.common.error_text import MAX_LENGTH, printable, shortened


@pytest.mark.parametrize(
    ("sentence", "shown"),
    [
        ("network web not found\n", "network web not found"),
        ("a\x1b[2Jb", r"a\x1b[2Jb"),
        ("a\nb\tc\0", r"a\nb\tc\x00"),
        ("grüße 🐳", "grüße 🐳"),
        ("\u202egnp.exe", r"\u202egnp.exe"),
        ("\ud800", r"\ud800"),
    ],
)
def test_control_characters_are_escaped(sentence: str, shown: str) -> None:
    assert printable(sentence) == shown


def test_long_message_is_shortened_in_the_middle() -> None:
    said = printable(f"Name: '{'x' * 1_000_000}' is no name")
    assert said.startswith("Name: 'xxx")
    assert said.endswith("xxx' is no name")
    assert len(said) < MAX_LENGTH
    assert shortened("x" * MAX_LENGTH) == "x" * MAX_LENGTH
