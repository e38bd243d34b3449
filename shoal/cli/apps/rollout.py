"""Follows a deploy or rollback to its verdict: the manager's, then whether the app answers."""

import argparse
import asyncio
import math
from collections.abc import AsyncIterator, Collection

import msgspec
from msgspec.structs import replace

from shoal.cli.apps.answers import DEFAULT_SECONDS, await_answer
from shoal.cli.apps.display import Display
from shoal.cli.apps.https import await_certificates, ensure_ingress
from shoal.cli.apps.targets import app_status, service_spec
from shoal.cli.client.api import Client
from shoal.model.app_api import (
    APPS_PATH,
    KEEP_ALIVE_SECONDS,
    DeployEvent,
    DeployRequest,
    RollbackRequest,
    ServiceFailure,
    Verdict,
)
from shoal.model.errors import Unavailable
from shoal.model.units import parse_duration

_RECONNECT_SECONDS = 60
_SILENCE_SECONDS = 6 * KEEP_ALIVE_SECONDS


def add_rollout_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--timeout",
        type=_seconds,
        default=0,
        metavar="DURATION",
        help="how long a service may go without progress or an answer, such as 90s or 10m",
    )
    parser.add_argument(
        "--progress",
        choices=("auto", "plain"),
        default="auto",
        help="plain: lines, also on a terminal",
    )


def _seconds(text: str) -> int:
    try:
        return math.ceil(parse_duration(f"{text}s" if text.isdigit() else text) / 1e9)
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from error


class Rollout:
    """One deploy or rollback of an app.

    Attributes:
        has_begun: a manager may have changed something.
    """

    def __init__(self, client: Client, app: str) -> None:
        self.client = client
        self.app = app
        self.has_begun = False
        self._last_heard = 0.0

    async def apply(
        self, request: DeployRequest | RollbackRequest, display: Display
    ) -> Verdict:
        """Return the manager's verdict. If the manager is lost, the request is sent again."""
        clock = asyncio.get_running_loop().time
        self._last_heard, last_reason = clock(), ""
        while True:
            try:
                return await self._follow(request, display)
            except Unavailable as error:
                self.has_begun = True
                if clock() - self._last_heard > _RECONNECT_SECONDS:
                    raise
                if str(error) != last_reason:
                    display.note(f"Trying again: {error}")
                last_reason = str(error)
            except asyncio.CancelledError:
                self.has_begun = True
                raise
            await asyncio.sleep(1)

    async def _follow(
        self, request: DeployRequest | RollbackRequest, display: Display
    ) -> Verdict:
        action = "deploy" if isinstance(request, DeployRequest) else "rollback"
        path, rest = f"{APPS_PATH}/{self.app}/{action}", b""
        async with self.client.stream("POST", path, body=request) as chunks:
            self.has_begun = True
            while chunk := await _next_chunk(chunks):
                self._last_heard = asyncio.get_running_loop().time()
                *lines, rest = (rest + chunk).split(b"\n")
                for line in lines:
                    event = msgspec.json.decode(line, type=DeployEvent)
                    if event.verdict is not None:
                        return event.verdict
                    if event.progress is not None:
                        display.update(event.progress)
                    if event.notice:
                        display.note(event.notice)
        raise Unavailable(f"the manager at {self.client.url} has stopped answering")

    async def verify(
        self,
        verdict: Verdict,
        display: Display,
        *,
        timeout: int,
        names: Collection[str] = (),
        email: str = "",
    ) -> Verdict:
        """Return the verdict after asking the services `names`, by default all."""
        if not verdict.succeeded:
            return verdict
        client, wanted = self.client, {name.replace(".", "-") for name in names}
        services = [
            each for each in verdict.status.services if not wanted or each.name in wanted
        ]
        specs = [await service_spec(client, each) for each in services]
        if await ensure_ingress(client, specs, email, display):
            await await_certificates(client, specs, display)
        async with asyncio.TaskGroup() as group:
            waits = {
                each.name: group.create_task(
                    await_answer(client, each, timeout or DEFAULT_SECONDS, display),
                    name=each.name,
                )
                for each in services
                if each.running and each.state not in ("completed", "scheduled")
            }
        verdict = replace(verdict, status=await app_status(client, self.app))
        advice = "Does it listen on 0.0.0.0, at the port that the project or the image names?"
        failures = tuple(
            ServiceFailure(service=name, message=wait.result(), outcome=advice)
            for name, wait in waits.items()
            if wait.result()
        )
        if not failures:
            return verdict
        summary = f"{self.app} does not answer, and was not rolled back."
        if verdict.status.version > 1:
            summary += f" To go back: shoal rollback {self.app}"
        return replace(verdict, succeeded=False, summary=summary, failures=failures)


async def _next_chunk(chunks: AsyncIterator[bytes]) -> bytes:
    """Return b"" at the end, and if the manager's host has gone silent."""
    try:
        async with asyncio.timeout(_SILENCE_SECONDS):
            return await anext(chunks, b"")
    except TimeoutError:
        return b""
