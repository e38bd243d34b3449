"""Mask credentials in URLs shown in messages and responses. Pure."""

import re

MASK = "xxxxx"
"""What Docker shows instead of a password."""

_PASSWORD = re.compile(r"(?<=//)([^/?#:@]*):[^/]*(?=@)")


def mask_passwords(text: str, mask: str = MASK) -> str:
    """Mask the password of every `//user:password@host` in a text."""
    return _PASSWORD.sub(rf"\1:{mask}", text)


def mask_credentials(address: str) -> str:
    """Mask user and password in a proxy URL, which may lack a scheme."""
    scheme, separator, rest = address.rpartition("://")
    credentials, at, host = rest.rpartition("@")
    return f"{scheme}{separator}{MASK}:{MASK}@{host}" if at and credentials else address
