"""Reads a setting's value from a prompt, standard input or a file."""

import sys
from pathlib import Path

from shoal.cli.confirmation import has_terminal
from shoal.cli.secret_input import read_secret
from shoal.model.errors import InvalidArgument
from shoal.model.formats.utf8 import decode_value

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


def read_value(other_way: str) -> str:
    """Prompt for a text without echo, or read standard input if it is not a terminal.

    `other_way` tells the user how to store input that is no text.
    """
    if has_terminal():
        return read_secret("value")
    content = read_input(STDIN)
    try:
        text = decode_value(content, "the value")
    except InvalidArgument as error:
        raise InvalidArgument(f"{error}, or {other_way}") from error
    if "\0" in text:
        raise InvalidArgument(
            f"the value has a null character, as UTF-16 has. Save it as UTF-8, or {other_way}"
        )
    return without_line_end(text)


def without_line_end(text: str) -> str:
    r"""Remove what `echo` adds to a password. Several lines stay as they are.

    >>> list(map(without_line_end, ("word\r\n", "a\nb\n")))
    ['word', 'a\nb\n']
    """
    line = text.removesuffix("\n").removesuffix("\r")
    return text if "\n" in line else line
