"""The file of secrets to fill in."""

from pathlib import Path

import pytest

from shoal.cli.migrate.secrets_file import ask_secrets
from shoal.model.errors import InvalidArgument


def test_a_new_file_is_private(tmp_path: Path) -> None:
    assert ask_secrets(file := tmp_path / "secrets", ["b", "a"]) == {}
    assert file.read_text().endswith("\na=\nb=\n")
    assert file.stat().st_mode & 0o777 == 0o600


def test_existing_secret_is_read_but_not_added_to_the_file(tmp_path: Path) -> None:
    (file := tmp_path / "secrets").write_text("a=corrected")
    assert ask_secrets(file, [], ["a", "b"]) == {"a": b"corrected"}
    assert file.read_text() == "a=corrected"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_values_are_literal_and_survive_appended_entries(tmp_path: Path, encoding: str) -> None:
    (tmp_path / "key").write_bytes(b"\xff\n")
    (file := tmp_path / "secrets").write_bytes("a='ü$x #=\r\nb:file=key".encode(encoding))
    for _ in range(2):
        assert ask_secrets(file, ["a", "b", "c"]) == {"a": "'ü$x #=".encode(), "b": b"\xff\n"}
    assert file.read_bytes().endswith(b"key\nc=\n")


@pytest.mark.parametrize(
    ("text", "sentence"),
    [
        ("a = 1", "line 1"),
        ('a="1"', "quotes or spaces"),
        ("a=1 ", "quotes or spaces"),
        ("a:file=gone", "gone: No such file"),
        ("a=1\na:file=x", "keep one"),
        ("a=-----BEGIN\nMIIE\n", "line 2.*several lines"),
    ],
)
def test_invalid_line_is_reported(tmp_path: Path, text: str, sentence: str) -> None:
    (file := tmp_path / "secrets").write_text(text)
    with pytest.raises(InvalidArgument, match=sentence):
        ask_secrets(file, ["a"])
