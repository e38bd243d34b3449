"""Finds the running tasks of a service for `shoal exec`, `forward` and `cp`."""

import asyncio
import shlex
from collections.abc import Sequence
from functools import partial

from shoal.cli.apps.targets import (
    Replica,
    Target,
    find_target,
    list_replicas,
)
from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.common.aio.concurrent import first_error
from shoal.common.aio.polling import Pace
from shoal.model.api.apps.lifecycle import LifecycleRequest
from shoal.model.api.routes.shoal_routes import APP_START
from shoal.model.errors import FailedPrecondition, InvalidArgument
lazy from shoal.cli.apps.progress.display import open_display
lazy from shoal.cli.apps.rollout import RolloutClient


async def _wake(client: Client, app: str, target: Target) -> None:
    """Start a sleeping service; return once a task runs, without waiting for it to settle."""
    name = target.services[0].name
    request = LifecycleRequest(services=(name,))
    with open_display(f"Waking {app}/{name}", "auto") as display, first_error():
        async with asyncio.TaskGroup() as group:
            follow = RolloutClient(client, app).follow(APP_START, request, display)
            start = group.create_task(follow, name="start")
            follower = Follower("shoal ps", pace=partial(Pace, longest=0.25))
            while not start.done():
                replicas = await follower.poll(list_replicas, client, Target(target.services))
                if any(task.is_wanted and task.state == "running" for task in replicas):
                    start.cancel()
                    break
    if not start.cancelled() and not (verdict := start.result()).succeeded:
        causes = (failure.message for failure in verdict.failures)
        raise FailedPrecondition(": ".join((verdict.summary, *causes)))


async def awake_replicas(client: Client, name: str) -> tuple[Target, list[Replica]]:
    """Return one service and its tasks. Wake it if it sleeps."""
    target = await find_target(client, name)
    if len(target.services) > 1:
        choices = ", ".join(f"{name.rstrip('/')}/{service.name}" for service in target.services)
        raise InvalidArgument(f"specify which service: {choices}")
    if target.services and target.services[0].state == "asleep":
        await _wake(client, name.partition("/")[0], target)
    return target, await Follower().ask(list_replicas, client, target)


async def service_replicas(client: Client, name: str) -> list[Replica]:
    """Return the tasks of one service, of which at least one is live. Wake it if it sleeps."""
    _, replicas = await awake_replicas(client, name)
    if not any(replica.is_live for replica in replicas):
        raise FailedPrecondition(
            f"no task of {name} is running: see shoal ps --all {shlex.quote(name)}"
        )
    return replicas


def best_replica(replicas: Sequence[Replica]) -> Replica:
    return max(
        replicas, key=lambda task: (task.is_live, task.is_wanted, task.state == "running")
    )
