"""Says to upgrade when a manager lacks a route."""

from collections.abc import Iterator
from contextlib import contextmanager

from shoal.cli.client.api import Client
from shoal.model.errors import FailedPrecondition, NotFound


class OldManager(FailedPrecondition):
    """The manager lacks the requested route."""


@contextmanager
def needing_new_manager(client: Client, message: str = "") -> Iterator[None]:
    """Replace the error for an unknown route; that for an unknown object stays."""
    try:
        yield
    except NotFound as error:
        if str(error) != "page not found":
            raise
        raise OldManager(
            message or f"this needs Shoal 0.3 on the manager at {client.url}: upgrade it"
        ) from error
