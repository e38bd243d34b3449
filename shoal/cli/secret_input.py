"""Reads passwords from a prompt or stdin, since other users can see command arguments."""

import getpass
import os
import re
import select
import sys
import termios
import tty
from collections.abc import Callable

from shoal.model.errors import InvalidArgument
from shoal.model.formats.utf8 import decode_file

_MAX_BYTES = 1 << 16
_END_OF_INPUT = b"\x04"
_PASTE_MARKS = re.compile(r"\x1b\[20[01]~")
_SECONDS_AFTER_COMPLETE, _SECONDS_FOR_MORE_LINES = 0.2, 2.0


def read_secret(what: str, *, confirm: bool = False, multiline: bool = False) -> str:
    """Prompt on the terminal, or read stdin if it is not a terminal. Skip blank lines."""
    if not sys.stdin.isatty():
        secret = _read_input(what).rstrip("\r\n")
        secret = "\n".join(filter(str.strip, re.split(r"[\r\n]", secret))) or secret
    else:
        try:
            secret = getpass.getpass(f"{what.capitalize()}: ")
            if confirm and secret and getpass.getpass("Again: ") != secret:
                raise InvalidArgument(f"the {what}s do not match")
        except EOFError, KeyboardInterrupt:
            secret = ""
        except UnicodeError as error:
            raise InvalidArgument(
                f"the {what} is not in the encoding that LANG names"
            ) from error
    if len(secret.splitlines()) != 1 and not (multiline and secret):
        raise InvalidArgument(
            f"enter the {what} as one line, at the prompt or on standard input"
        )
    return secret


def read_pasted_secret(what: str, is_complete: Callable[[str], bool]) -> str:
    """Prompt for a long secret, which a mail program may have wrapped, or read stdin.

    `getpass` would leave all lines but the first to the shell, and so to its history. It also
    reads in line mode, in which macOS takes no more than 1024 characters.
    """
    if sys.stdin is None:
        return ""
    if not sys.stdin.isatty():
        return _read_input(what)
    terminal = sys.stdin.fileno()
    settings = termios.tcgetattr(terminal)
    try:
        tty.setcbreak(terminal, termios.TCSANOW)
        print(f"Paste the {what} (it is not shown): ", end="", file=sys.stderr, flush=True)
        return _read_paste(terminal, is_complete)
    except KeyboardInterrupt:
        return ""
    finally:
        termios.tcsetattr(terminal, termios.TCSAFLUSH, settings)
        print(file=sys.stderr)


def _read_input(what: str) -> str:
    content = sys.stdin.buffer.read(_MAX_BYTES + 1)
    if len(content) > _MAX_BYTES:
        raise InvalidArgument(
            f"standard input has more than {_MAX_BYTES} bytes: give only the {what} there"
        )
    return decode_file(content, f"the {what}")


def _read_paste(terminal: int, is_complete: Callable[[str], bool]) -> str:
    """Read until a line has ended and nothing more arrives."""
    data, text = b"", ""
    seconds: float | None = None
    while len(data) < _MAX_BYTES and select.select([terminal], [], [], seconds)[0]:
        chunk = os.read(terminal, _MAX_BYTES)
        data += chunk.partition(_END_OF_INPUT)[0]
        text = _PASTE_MARKS.sub("", data.decode(errors="replace"))
        if not chunk or _END_OF_INPUT in chunk:
            break
        if "\n" in text or "\r" in text:
            seconds = _SECONDS_AFTER_COMPLETE if is_complete(text) else _SECONDS_FOR_MORE_LINES
    return text
