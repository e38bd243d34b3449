"""Gives a code to the errors of a Docker Engine, which sends none. Pure."""

import re

from shoal.model.errors import ErrorCode

_PATTERNS = {
    ErrorCode.UNKNOWN_ROUTE: r"\Apage not found\Z",
    ErrorCode.OUT_OF_SEQUENCE: r"update out of sequence",
    ErrorCode.NOT_A_MANAGER: r"not a swarm manager",
}


def docker_code(message: str) -> str:
    """Return the code that Shoal would send with the error, or "" if it has none."""
    return next((code for code, text in _PATTERNS.items() if re.search(text, message)), "")
