"""The managers' autolock unlock key, in Swarm's format: `SWMKEY-1-` and 32 bytes in base64."""

import base64
import binascii

from shoal.model.errors import InvalidArgument

KEY_BYTES = 32
_PREFIX = "SWMKEY-1-"


def format_unlock_key(key: bytes) -> str:
    """Return the key as `docker swarm unlock-key` shows it."""
    return _PREFIX + base64.b64encode(key).decode().rstrip("=")


def parse_unlock_key(text: str) -> bytes:
    """Return the 32 bytes of a key; InvalidArgument if it is malformed."""
    encoded = text.strip().removeprefix(_PREFIX)
    try:
        key = base64.b64decode(encoded + "=" * (-len(encoded) % 4), validate=True)
    except binascii.Error, ValueError:
        key = b""
    if not text.strip().startswith(_PREFIX) or len(key) != KEY_BYTES:
        raise InvalidArgument(
            f"UnlockKey: invalid key: an unlock key is {_PREFIX} followed by 43 characters",
            field="UnlockKey",
        )
    return key
