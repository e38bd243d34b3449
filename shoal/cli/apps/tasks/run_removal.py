"""`shoal app stop NAME` for a one-off task: removes its temporary service."""

import json
from contextlib import suppress
from functools import partial

from shoal.cli.client.api import Client, Query
from shoal.cli.client.follower import Follower
from shoal.common.error_text import printable
from shoal.model.api.routes.docker_routes import (
    SERVICE_LIST,
    SERVICE_REMOVE,
    TASK_INSPECT,
    TASK_LIST,
)
from shoal.model.apps.lifecycle import is_one_off
from shoal.model.apps.versions import app_of
from shoal.model.defaults import longest_stop_time
from shoal.model.errors import NotFound, Unavailable
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState, is_terminal

_ENDED = {state.api_name for state in TaskState if is_terminal(state)}
_SPARE_SECONDS = 30


class Run(SwarmJSON, frozen=True, kw_only=True):
    """The temporary service of a one-off task."""

    id: str
    spec: ServiceSpec


class _Status(SwarmJSON, frozen=True, kw_only=True):
    state: str


class _Task(SwarmJSON, frozen=True, kw_only=True):
    id: str
    status: _Status


def runs_read(name: str) -> tuple[str, Query]:
    """Return the path and the query of `find_run`."""
    return SERVICE_LIST.path(), {"filters": json.dumps({"name": [name]})}


async def find_run(client: Client, name: str, app: str) -> Run | None:
    """Return the one-off task with exactly this name; with `app`, only one of that app."""
    path, query = runs_read(name)
    for run in await client.get(path, list[Run], query=query):
        labels = run.spec.labels
        if run.spec.name == name and is_one_off(labels) and app in ("", app_of(labels)):
            return run
    return None


async def remove_run(client: Client, run: Run, timeout: float) -> int:
    """Remove a one-off task, and wait for its end: until then, its service cannot start."""
    query = {"filters": json.dumps({"service": [run.id]})}
    tasks = await client.get(TASK_LIST.path(), list[_Task], query=query)
    seconds = timeout or longest_stop_time(run.spec).total_seconds() + _SPARE_SECONDS
    follower, name = Follower(timeout=seconds), printable(run.spec.name)
    removal = partial(client.send, "DELETE", SERVICE_REMOVE.path(id=run.id))
    with suppress(NotFound):  # its own client has removed it meanwhile
        await follower.write(removal, f"If {name} still runs")
    for task in tasks:
        while not await follower.poll(_has_ended, client, task.id):
            if follower.is_late:
                raise Unavailable(
                    f"the one-off task {name} was removed, but its command still runs after"
                    f" {seconds:g} s. `shoal status` shows whether its node responds"
                )
            follower.remind(f"Still waiting for {name} to stop")
    print(f"Removed the one-off task {name}.")
    return 0


async def _has_ended(client: Client, task: str) -> bool:
    try:
        return (await client.get(TASK_INSPECT.path(id=task), _Task)).status.state in _ENDED
    except NotFound:
        return True
