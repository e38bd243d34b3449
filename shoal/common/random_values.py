"""Random IDs, and random bytes for keys and tokens."""

import secrets

from shoal.model.ids import ID_BITS, id_from_bits


class SystemIds:
    """Cluster IDs from the system's random source; implements `shoal.model.ids.IdSource`."""

    def new(self) -> str:
        return id_from_bits(secrets.randbits(ID_BITS))


def new_hex_id() -> str:
    """Return a container, exec or network ID in Docker's form: 64 hex digits.

    The first 12 are a container's hostname. They are never all decimal, because a resolver
    would take that name for an invalid IP address.
    """
    while True:
        candidate = secrets.token_hex(32)
        if not candidate[:12].isdecimal():
            return candidate


def random_bytes(count: int) -> bytes:
    return secrets.token_bytes(count)
