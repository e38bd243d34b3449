"""Reads a project's local files."""

import os
from pathlib import Path

import yaml

from shoal.cli.compose.checkout import check_readable
from shoal.common.compose.file_reader import STDIN
from shoal.model.errors import InvalidArgument
from shoal.model.formats.utf8 import checked_text

_MAX_SIZE = 4 << 20


def read_file(path: Path, name: str) -> bytes:
    """Return the content of a small file or pipe. `name` is used in error messages.

    Raises:
        InvalidArgument: it cannot be read, or is too large.
    """
    check_readable(path, name)
    try:
        with path.open("rb") as file:
            return _within_limit(file.read(_MAX_SIZE + 1), name)
    except OSError as error:
        raise unreadable(name, error) from error


def unreadable(name: str, error: OSError) -> InvalidArgument:
    needs_root = isinstance(error, PermissionError) and os.geteuid() != 0
    advice = ". If another user must own it, run the command with sudo -E" * needs_root
    return InvalidArgument(f"cannot read {name}: {error.strerror}{advice}")


def _within_limit(content: bytes, name: str) -> bytes:
    if len(content) > _MAX_SIZE:
        raise InvalidArgument(f"{name} is larger than {_MAX_SIZE >> 20} MiB")
    return content


class _Decoder(yaml.reader.Reader):  # type: ignore[misc]  # PyYAML has no types
    """Decodes UTF-8 and UTF-16, as YAML demands."""

    def check_printable(self, data: str) -> None:
        """Leave control characters to the parsers, which name the line."""


def _decode(content: bytes, name: str) -> str:
    try:
        text = _Decoder(content).prefix(len(content) + 1)
    except yaml.reader.ReaderError as error:
        line = content.count(b"\n", 0, error.position) + 1
        raise InvalidArgument(
            f"{name} is not {error.encoding.upper()} text: line {line} has the byte"
            f" 0x{error.character:02X}. Save it as UTF-8"
        ) from error
    # The reader keeps the byte order mark, and marks the end with a null character.
    return checked_text(text.removeprefix("\ufeff").removesuffix("\0"), name)


class LocalFiles:
    """Reads each file only once, because it may be a pipe."""

    def __init__(self, stdin: bytes) -> None:
        self._stdin = stdin
        self._texts: dict[Path, str] = {}

    def text(self, path: Path, name: str) -> str:
        if path not in self._texts:
            is_stdin = path == Path(STDIN)
            content = _within_limit(self._stdin, name) if is_stdin else read_file(path, name)
            self._texts[path] = _decode(content, name)
        return self._texts[path]

    def has(self, path: Path) -> bool:
        """Whether a file exists. A directory named `.env` is a Python virtualenv."""
        check_readable(path, str(path), ignores=lambda _: True)
        return path.exists() and not path.is_dir()
