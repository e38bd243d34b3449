"""Requests to routes that an older manager does not have.

COMPAT(peer 0.5): The callers name routes that were added in 0.3 or later.
"""

from typing import TypeVar

from shoal.cli.client.api import Client
from shoal.model.errors import ErrorCode, NotFound, PermissionDenied

T = TypeVar("T")


async def get_if_served(client: Client, path: str, kind: type[T]) -> T | None:
    """Return None on an older manager. The route must not answer 404 for another reason."""
    try:
        return await client.get(path, kind)
    except NotFound:
        return None
    except PermissionDenied as error:
        if error.code == ErrorCode.NEEDS_ADMIN:  # its user API port says so of unknown routes
            return None
        raise
