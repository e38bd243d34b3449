"""What `shoal secret set` takes from standard input."""

import io
from argparse import Namespace

import pytest

from shoal.cli.settings.secret import _read_secret
from shoal.model.errors import InvalidArgument


def stored(monkeypatch, content: bytes, file: str | None = None) -> bytes:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(content)))
    arguments = Namespace(secret="key", file=file)
    _read_secret(arguments)
    return arguments.change.set["key"]


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "cp1252"])
def test_other_encodings_are_stored_only_as_a_file(monkeypatch, encoding: str) -> None:
    content = ("tr0ub4dor\r\n" if encoding == "utf-16-le" else "grün\r\n").encode(encoding)

    with pytest.raises(InvalidArgument, match=r"Save it as UTF-8, or add `--file -`"):
        stored(monkeypatch, content)
    assert stored(monkeypatch, content, file="-") == content


def test_text_loses_its_byte_order_mark_and_a_single_line_its_end(monkeypatch) -> None:
    assert stored(monkeypatch, "grün\r\n".encode("utf-8-sig")) == "grün".encode()
    assert stored(monkeypatch, "a\r\nb\r\n".encode("utf-8-sig")) == b"a\r\nb\r\n"
