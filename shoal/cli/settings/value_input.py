"""Reads a setting's value from a prompt, standard input or a file."""

import sys
from pathlib import Path

from shoal.cli.confirmation import has_terminal
from shoal.cli.secret_input import read_secret
from shoal.model.errors import InvalidArgument

STDIN = "-"
_MAX_BYTES = 1 << 20


def read_input(path: str) -> bytes:
    """Return the content of a file, or of standard input for `-`."""
    name = input_name(path)
    try:
        if path != STDIN:
            with Path(path).open("rb") as file:
                content = file.read(_MAX_BYTES + 1)
        else:
            content = sys.stdin.buffer.read(_MAX_BYTES + 1) if sys.stdin is not None else b""
    except OSError as error:
        raise InvalidArgument(f"cannot read {name}: {error.strerror}") from error
    if len(content) > _MAX_BYTES:
        raise InvalidArgument(f"{name} is larger than {_MAX_BYTES >> 20} MiB")
    return content


def input_name(path: str) -> str:
    return "standard input" if path == STDIN else path


def read_value() -> bytes:
    """Prompt for a value without echo, or read standard input if it is not a terminal."""
    return (
        read_secret("value").encode() if has_terminal() else without_line_end(read_input(STDIN))
    )


def without_line_end(content: bytes) -> bytes:
    r"""Remove what `echo` adds to a password. Several lines or binary data stay as they are.

    >>> list(map(without_line_end, (b"word\r\n", b"a\nb\n", b"\xff\n")))
    [b'word', b'a\nb\n', b'\xff\n']
    """
    try:
        text = content.decode("utf-8-sig")
    except UnicodeDecodeError:
        return content
    line = text.removesuffix("\n").removesuffix("\r")
    return content if "\n" in line or "\0" in line else line.encode()
