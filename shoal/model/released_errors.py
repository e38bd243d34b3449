"""Gives a code to errors that come without one, such as Docker's. Pure.

The patterns describe released programs, so they stay when a message is reworded.

COMPAT(peer 0.4): Shoal 0.1 to 0.4 sends no codes.
"""

import re

from shoal.model.errors import ErrorCode

# `(?>...)` tries only the first match in a line, which keeps the search of a long text linear.
_PATTERNS = {
    ErrorCode.UNKNOWN_ROUTE: r"\Apage not found\Z",
    ErrorCode.OUT_OF_SEQUENCE: r"update out of sequence",
    ErrorCode.NOT_A_MANAGER: r"not a swarm manager",
    ErrorCode.NEEDS_ADMIN: r"needs the role admin",
    ErrorCode.FOLLOW_WITH_RANGE: r"follow cannot be combined",
    ErrorCode.NODE_SILENT: r"(?:\A|\n)(?>.*?did not report ).*try again$",
    ErrorCode.UNREACHABLE: (
        r"registry \S+ (cannot be reached|limits requests)|: no response within \d+ s"
        r"|(?:\A|\n)(?>.*?error fetching: )"
        r".*(Failed to connect|Could not resolve host|Connection timed out)"
    ),
}


def released_code(message: str) -> str:
    """Return the code that this version would send with the error, or "" if it has none."""
    return next((code for code, text in _PATTERNS.items() if re.search(text, message)), "")
