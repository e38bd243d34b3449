"""Reads passwords from a prompt or stdin, since other users can see command arguments."""

import getpass
import re
import sys

from shoal.model.errors import InvalidArgument
from shoal.model.formats.text_encoding import decode_text


def read_secret(what: str, *, confirm: bool = False, multiline: bool = False) -> str:
    """Prompt on the terminal, or read stdin if it is not a terminal. Skip blank lines."""
    if not sys.stdin.isatty():
        secret = decode_text(sys.stdin.buffer.read(1 << 16), f"the {what}").rstrip("\r\n")
        secret = "\n".join(filter(str.strip, re.split(r"[\r\n]", secret))) or secret
    else:
        try:
            secret = getpass.getpass(f"{what.capitalize()}: ")
            if confirm and secret and getpass.getpass("Again: ") != secret:
                raise InvalidArgument(f"the {what}s do not match")
        except (EOFError, KeyboardInterrupt):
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
