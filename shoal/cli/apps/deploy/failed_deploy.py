"""Tells the cluster of a failed deploy, so that a rollback keeps the release that works."""

import argparse
import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from urllib.parse import quote

from shoal.cli.apps.progress.display import say
from shoal.cli.client.api import Client
from shoal.cli.client.command import connect_as_asked, run_command
from shoal.model.api.routes.shoal_routes import APP_NOTE_FAILED_DEPLOY
from shoal.model.errors import ClusterError, InvalidArgument, NotFound, PermissionDenied

_SECONDS = 5


async def note_failed_deploy(client: Client, app: str) -> None:
    """Try once, and briefly. The deploy's own error is the one to report."""
    try:
        async with asyncio.timeout(_SECONDS):
            await client.send("POST", APP_NOTE_FAILED_DEPLOY.path(app=quote(app, safe="")))
    except NotFound, PermissionDenied, InvalidArgument:
        return  # an app that this user cannot roll back either
    except ClusterError, TimeoutError:
        say(
            "warning: the cluster was not told that this deploy failed. Check"
            f" `shoal history {app}` before a rollback"
        )


@asynccontextmanager
async def noting_failure(client: Client, app: str) -> AsyncIterator[None]:
    """Note an error or an interruption of the block as a failed deploy."""
    try:
        yield
    except Exception, asyncio.CancelledError:
        await note_failed_deploy(client, app)
        raise


def connect_and_note(arguments: argparse.Namespace, app: str) -> None:
    """Note a deploy that failed before it connected. There may be no cluster at all."""

    async def note() -> int:
        async with asyncio.timeout(2 * _SECONDS), connect_as_asked(arguments) as client:
            await note_failed_deploy(client, app)
        return 0

    with suppress(ClusterError, OSError):
        run_command(note)
