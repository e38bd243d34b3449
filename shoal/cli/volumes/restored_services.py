"""Has the manager judge the services of a volume after `shoal volume restore`."""

from collections.abc import Iterable
from contextlib import aclosing
from functools import partial

from msgspec.structs import replace

from shoal.cli.apps.progress.display import say
from shoal.cli.apps.report import print_failure
from shoal.cli.backup.restore_progress import follow_restore
from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.client.json_lines import json_lines
from shoal.cli.client.waiting import APP_QUIET_SECONDS, Reminder
from shoal.model.api.apps.deploys import DeployEvent, Verdict
from shoal.model.api.routes.shoal_routes import HOLD_START, SERVICE_VERIFY
from shoal.model.api.volume_backups import RestoreState, RestoreStatus
from shoal.model.api.volume_transfer import HoldRequest
from shoal.model.errors import Conflict, FailedPrecondition, Unavailable


async def follow_apps(client: Client, hold: str, request: HoldRequest) -> bool:
    """Raise unless the volume's apps work again. Return whether it has any."""
    follower, path = Follower("shoal status"), HOLD_START.path(id=hold)
    start = partial(client.call, "POST", path, list[RestoreStatus], body=request)
    try:
        restores = await follower.repeat(start)
    except Conflict as error:
        raise Conflict(
            f"the volume is restored, but its apps are not checked: {error}"
        ) from error
    for status in restores:
        # One that has failed already is asked for again, and reported like any other.
        await follow_restore(client, replace(status, state=RestoreState.RUNNING))
    return bool(restores)


async def judge_services(client: Client, services: Iterable[str]) -> None:
    """Raise unless the services with these IDs work. This is for services outside apps."""
    follower = Follower("shoal status")
    follower.hint = (
        "The volume is restored, and its services keep starting: see `shoal status`."
    )
    for service in services:
        verdict = await follower.repeat(partial(_verdict, client, service))
        for failure in verdict.failures:
            await print_failure(client, failure, verdict)
        if not verdict.succeeded:
            raise FailedPrecondition(
                f"{verdict.summary}: restore another archive, or deploy an image that fits it"
            )


async def _verdict(client: Client, service: str) -> Verdict:
    path, detail = SERVICE_VERIFY.path(id=service), ""
    reminder = Reminder(APP_QUIET_SECONDS)
    async with (
        client.stream("POST", path, query={"restored": "1"}) as chunks,
        aclosing(json_lines(chunks, DeployEvent)) as events,
    ):
        async for event in events:
            if event.verdict is not None:
                return event.verdict
            if event.notice:
                say(event.notice)
            if event.progress is not None and not event.progress.done:
                detail = f": {event.progress.name} has {event.progress.detail}"
            reminder.say_if_due(f"Still waiting for the volume's services{detail}")
    raise Unavailable("the connection to the manager was lost")
