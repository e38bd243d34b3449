"""Mask credentials in URLs that messages and answers show. Pure."""

import re

MASK = "xxxxx"
"""What Docker shows instead of a password."""

_PASSWORD = re.compile(r"(?<=//)([^/?#:@]*):[^/]*(?=@)")


def mask_passwords(text: str, mask: str = MASK) -> str:
    """Mask the password of every `//user:password@host` in a text; the user's name stays."""
    return _PASSWORD.sub(rf"\1:{mask}", text)


def mask_credentials(address: str) -> str:
    """Mask both user and password in the address of a proxy, which may have no scheme."""
    scheme, separator, rest = address.rpartition("://")
    credentials, at, host = rest.rpartition("@")
    return f"{scheme}{separator}{MASK}:{MASK}@{host}" if at and credentials else address
