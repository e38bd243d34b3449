"""A user's file is read as UTF-8, or refused with its name and the cause."""

import pytest

from shoal.model.errors import InvalidArgument
from shoal.model.formats.utf8 import decode_file

TEXT = 'name = "Zoë"\r\n'


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_utf_8_is_read_with_or_without_a_byte_order_mark(encoding: str) -> None:
    assert decode_file(TEXT.encode(encoding), "f") == TEXT


@pytest.mark.parametrize("start", [b"", b"\xef\xbb\xbf"])
def test_code_page_is_refused_with_the_line(start: bytes) -> None:
    with pytest.raises(InvalidArgument) as refused:
        decode_file(start + b"# a\n" + TEXT.encode("cp1252"), "host.toml")
    assert str(refused.value) == (
        "host.toml is not UTF-8 text: line 2 has the byte 0xEB. Save it as UTF-8"
    )
    assert decode_file(b"# \xeb\n", "Dockerfile", "replace") == "# \ufffd\n"


@pytest.mark.parametrize("errors", ["strict", "replace"])
@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_wide_encodings_are_refused(encoding: str, errors: str) -> None:
    with pytest.raises(InvalidArgument, match=r"^\.dockerignore is not UTF-8 text"):
        decode_file(".env\n".encode(encoding), ".dockerignore", errors)


def test_lines_that_end_with_cr_alone_are_refused() -> None:
    with pytest.raises(InvalidArgument, match="CR alone"):
        decode_file(b"A=1\rB=2\r", ".env")
    assert decode_file(b"one line\r", "f") == "one line\r"
