"""API versions: those that Shoal supports, and the one in a request's path. Pure."""

import re

from shoal.model.errors import InvalidArgument

Version = tuple[int, int]

MINIMUM: Version = (1, 24)
MAXIMUM: Version = (1, 50)
ENGINE = "28.2.2"
"""The Docker Engine release with this API; clients show and compare it."""

# `/v2/` is not a version: it belongs to the OCI distribution API.
_PATH = re.compile(r"/v(?!2/)(\d{1,30}(?:\.\d{1,30}){0,9})(/.*)", re.DOTALL | re.ASCII)


def text_of(version: Version) -> str:
    """Format `(1, 50)` as `1.50`."""
    return f"{version[0]}.{version[1]}"


HEADERS = {
    "Api-Version": text_of(MAXIMUM),
    "Docker-Experimental": "false",
    "Ostype": "linux",
    "Server": f"Docker/{ENGINE} (linux)",
}
"""Server headers sent with every response."""


def split_path(path: str) -> tuple[Version, str]:
    """Split off a path's API version (default: newest); InvalidArgument if unsupported."""
    match = _PATH.fullmatch(path)
    if match is None:
        return MAXIMUM, path
    asked = match[1]
    parts = tuple(int(part) for part in asked.split(".")[:2])
    version = (parts[0], parts[1] if len(parts) > 1 else 0)
    if version < MINIMUM:
        raise InvalidArgument(
            f"client version {asked} is too old. Minimum supported API version is"
            f" {text_of(MINIMUM)}, please upgrade your client to a newer version"
        )
    if version > MAXIMUM:
        raise InvalidArgument(
            f"client version {asked} is too new. Maximum supported API version is"
            f" {text_of(MAXIMUM)}"
        )
    return version, match[2]
