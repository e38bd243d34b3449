"""Decoding user files, whichever encoding an editor saved them in."""

import pytest

from shoal.model.errors import InvalidArgument
from shoal.model.formats.text_encoding import (
    decode_text,
    has_byte_order_mark,
    no_break_space_hint,
)

TEXT = 'name = "Zoë"\r\n'


@pytest.mark.parametrize(
    "encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"]
)
def test_unicode_encodings_are_detected(encoding: str) -> None:
    assert decode_text(TEXT.encode(encoding), "f") == TEXT


def test_byte_order_marks_are_detected() -> None:
    assert has_byte_order_mark("a".encode("utf-16"))
    assert has_byte_order_mark("a".encode("utf-8-sig"))
    assert not has_byte_order_mark(b"a")
    assert not has_byte_order_mark(b"")
    assert decode_text(b"", "f") == ""


def test_legacy_code_page_is_rejected_with_a_hint() -> None:
    with pytest.raises(InvalidArgument) as refused:
        decode_text(b"# a\n" + TEXT.encode("cp1252"), "host.toml")
    assert str(refused.value) == (
        "host.toml is not UTF-8 text: line 2 has the byte 0xEB, as in Windows-1252 or"
        " ISO 8859-1: save it as UTF-8"
    )
    assert decode_text(b"# \xeb\n", "Dockerfile", replace=True) == "# \ufffd\n"


def test_truncated_utf_16_is_rejected() -> None:
    with pytest.raises(InvalidArgument, match="f is marked as UTF-16 but cannot be decoded"):
        decode_text("a".encode("utf-16") + b"\0", "f")


def test_bare_cr_line_endings_are_converted_and_crlf_is_kept() -> None:
    assert decode_text(b"a\rb\r", "f") == "a\nb\n"
    assert decode_text(b"a\r\nb\r\n", "f") == "a\r\nb\r\n"


def test_no_break_space_gets_a_hint() -> None:
    assert "no-break space" in no_break_space_hint("a\u00a0b")
    assert no_break_space_hint("a b") == ""


def test_null_byte_in_text_that_is_no_utf_16_is_kept() -> None:
    assert decode_text(b"a\0b", "f") == "a\0b"
