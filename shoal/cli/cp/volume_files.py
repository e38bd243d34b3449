"""The volumes of a replica that does not run, through a one-off task that is never started."""

import json
import shlex
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress
from typing import override

from shoal.cli.apps.targets import Replica
from shoal.cli.apps.tasks.run_events import until_created
from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.client.json_lines import json_lines
from shoal.cli.cp.task_files import TEMPORARY, TaskFiles
from shoal.common.aio.concurrent import alongside
from shoal.model.api.apps.lifecycle import CopyRequest, RunEvent
from shoal.model.api.routes.shoal_routes import APP_COPY
from shoal.model.errors import (
    ClusterError,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    Unavailable,
)

_REMOVAL_SECONDS = 30.0


class _VolumeFiles(TaskFiles):
    """Refuses the paths that the replica's next task will not see."""

    _misses_new_volumes = True

    def __init__(self, client: Client, container: str, service: str, advice: str) -> None:
        super().__init__(client, container)
        self._service, self._advice = service, advice

    @override
    async def mount_type(self, path: str) -> str:
        _, kind = await self._innermost_mount(path)
        if kind not in ("", TEMPORARY):
            return await super().mount_type(path)
        mounts = await self._mounts()
        kept = sorted(point for point, kind in mounts.items() if kind in ("volume", "bind"))
        raise FailedPrecondition(
            f"no task of {self._service} is running, and {path} is not in a volume that its"
            f" next task gets ({', '.join(kept) or 'it has none'}). {self._advice}"
        )


@asynccontextmanager
async def volume_files(
    client: Client, app: str, service: str, replica: Replica, *, reads: str = ""
) -> AsyncIterator[tuple[TaskFiles, str]]:
    """Yield a replica's files, and their node's name. `reads` is a path to copy out."""
    request = CopyRequest(
        service=service, slot=replica.slot, node="" if replica.slot else replica.node_id
    )
    name, run = f"{app}/{service}", ""
    refusal: ClusterError | None = None
    try:
        async with (
            client.stream("POST", APP_COPY.path(app=app), body=request) as chunks,
            aclosing(json_lines(chunks, RunEvent, silence=None)) as events,
        ):
            event = await until_created(events, "nothing was copied")
            run, advice = event.id, _advice(name, replica, reads)
            async with alongside(_fail_when_stopped(events)):
                yield _VolumeFiles(client, event.container_id, name, advice), event.node
    except (FailedPrecondition, InvalidArgument, NotFound) as error:
        refusal = error
    with suppress(Unavailable):  # the copy's result does not depend on it
        await _wait_for_removal(client, run)
    if refusal:
        raise refusal


def _advice(service: str, replica: Replica, reads: str) -> str:
    start = f"`shoal app start {shlex.quote(service)}`"
    if not reads:
        return (
            "To change that file, mount it in the Compose file or put it into the image, and"
            f" deploy. To change it in one task only, copy it after {start}"
        )
    if not replica.container_id:
        return f"Copy it after {start}"
    stopped = ("--stopped", replica.container_id[:12], f"{service}:{reads}")
    return (
        f"Copy it after {start}, or from the last container: shoal cp {shlex.join(stopped)} ."
    )


async def _fail_when_stopped(events: AsyncIterator[RunEvent]) -> None:
    async for event in events:
        if event.error:
            raise FailedPrecondition(f"the copy may be incomplete: {event.error}")
    raise Unavailable("lost the connection to the manager; the copy may be incomplete")


async def _wait_for_removal(client: Client, run: str) -> None:
    """Until the manager has removed the one-off task, it refuses to start the service."""
    follower = Follower(timeout=_REMOVAL_SECONDS)
    query = {"filters": json.dumps({"id": [run]})}
    while run and not follower.is_late:
        if not await follower.poll(client.get, "/services", list[object], query=query):
            return
