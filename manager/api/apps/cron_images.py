"""Lets a deploy wait until a node has the images of its cron jobs, and warn if none has."""

import asyncio
from collections.abc import Awaitable, Callable, Collection

from manager.api.backend import Backend
from manager.images.hosts import cron_jobs
from manager.images.ready_images import pull_for
from shoal.common.aio.concurrent import alongside
from shoal.common.aio.stalls import awake_timeout
from shoal.model.api.apps.deploys import DeployEvent, Progress
from shoal.model.api.routes.route import KEEP_ALIVE_SECONDS
from shoal.model.apps.versions import short_name
from shoal.model.apps.warnings import warning_notices
from shoal.model.defaults import image_of
from shoal.model.errors import ClusterError
from shoal.model.formats.image_reference import without_digest
from shoal.model.objects import Service

_QUIET_SECONDS = 1.0
"""A node that has the image answers sooner, and the deploy shows nothing."""
_Send = Callable[[DeployEvent], Awaitable[None]]


async def pull_cron_images(
    backend: Backend, names: Collection[str], send: _Send, seconds: float
) -> None:
    """Pull the images of the cron jobs among the services with these full names.

    `seconds` is the user's limit for each image, or 0.
    """
    jobs = (job for job in cron_jobs(backend.operations.memory) if job.spec.name in names)
    for job in {image_of(job.spec): job for job in jobs}.values():
        await _pull(backend, job, send, seconds)


async def _pull(backend: Backend, job: Service, send: _Send, seconds: float) -> None:
    operations, name = backend.operations, short_name(job.spec)
    image, is_shown = without_digest(image_of(job.spec)), False

    async def show(state: str, *, done: bool = False) -> None:
        detail = f"for the runs of {name}"
        line = Progress(kind="image", name=image, state=state, detail=detail, done=done)
        await send(DeployEvent(progress=line))

    async def show_wait() -> None:
        nonlocal is_shown
        await asyncio.sleep(_QUIET_SECONDS)
        is_shown = True
        await show("Pulling")
        while True:
            await asyncio.sleep(KEEP_ALIVE_SECONDS)
            await send(DeployEvent())

    warnings = []
    try:
        async with awake_timeout(seconds or None), alongside(show_wait()):
            await pull_for(operations.memory, backend.agents, operations.sealer, job)
    except TimeoutError:
        warnings.append(
            f"the pull of the image {image} of cron job {name} has not ended within the"
            " time limit, and goes on. If it fails, each run tries again"
        )
    except ClusterError as error:
        warnings.append(
            f"no node has pulled the image {image} of cron job {name}:"
            f" {str(error).rstrip('.')}. Each run tries again, and fails if the registry's"
            " login has expired by then. Deploy again to pull it now"
        )
    if is_shown:
        await show("Warning" if warnings else "Pulled", done=True)
    for notice in warning_notices(warnings):
        await send(DeployEvent.of(notice))
