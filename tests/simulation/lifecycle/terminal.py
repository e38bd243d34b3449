"""The `shoal` command: it sends requests to any manager's HTTP API, and records the output."""

import asyncio
import json
import random
import tempfile
from collections.abc import Mapping
from functools import lru_cache
from pathlib import Path
from typing import Any

import msgspec

from shoal.cli.compose.loading import load_project
from shoal.cli.compose.project_options import ProjectOptions
from shoal.common.engine_http.client import Client
from shoal.common.engine_http.client_request import JSON_CONTENT, Request
from shoal.model.api.apps.deploys import DeployEvent, DeployRequest, Verdict
from shoal.model.apps.risks import RiskyChange
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.ids import NodeID
from tests.simulation.lifecycle.project import APP, File, compose
from tests.simulation.lifecycle.story import Command, Line
from tests.simulation.managers import Manager
from tests.simulation.truth import Truth

APP_PATH = f"/shoal/v1/apps/{APP}"
_ATTEMPTS, _RETRY_SECONDS = 30, 2.0
_POLL_SECONDS = 0.5


def deploy_request(file: File) -> dict:
    """Return the request that `shoal deploy` makes of a file."""
    return json.loads(_loaded(json.dumps(compose(file))))


@lru_cache(maxsize=64)
def _loaded(text: str) -> str:
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "compose.yaml").write_text(text)
        project = load_project(ProjectOptions(directory=Path(folder), environment={}, name=APP))
    request = DeployRequest(
        document=project.document, written=project.written, variables=project.variables
    )
    return msgspec.json.encode(request).decode().replace(folder, f"/home/me/{APP}")


class Terminal:
    """The terminal of one command."""

    def __init__(
        self,
        command: Command,
        number: int,
        managers: Mapping[NodeID, Manager],
        truth: Truth,
        rng: random.Random,
    ) -> None:
        self.command = command
        self.ctrl_c = asyncio.timeout(None)
        self._number = number
        self._managers = managers
        self._truth = truth
        self._rng = rng

    def say(self, text: str) -> None:
        self._truth.say(f"terminal {self._number}: {text}")

    def show(
        self, text: str, subject: str = "", state: str = "", is_done: bool = False
    ) -> None:
        self.command.lines.append(
            line := Line(self._truth.now(), text, subject, state, is_done)
        )
        self.say(f"  {line}")

    def exit(self, code: int, result: str = "") -> None:
        command = self.command
        command.ended, command.exit_code, command.result = self._truth.now(), code, result
        self.say(f"exit {code}  {result}")

    async def fetch(self, method: str, path: str, body: object = None) -> Any:
        """Send a request once, and return its response. Raises `ClusterError`."""
        return await self._client().fetch_json(_request(method, path, body))

    async def ask(self, method: str, path: str, body: object = None) -> Any:
        """Like `fetch`, for a request that the CLI repeats while the cluster is unavailable."""
        for _ in range(_ATTEMPTS):
            try:
                return await self.fetch(method, path, body)
            except Unavailable as error:
                self.show(f"Retrying: {error}")
                await asyncio.sleep(_RETRY_SECONDS)
        return await self.fetch(method, path, body)

    async def follow_restore(self, status: dict) -> None:
        """Show the steps of a restore, until it has ended."""
        identity, shown = status["ID"], 0
        while status["ID"] == identity:
            for step in status["Steps"][shown:]:
                self.show(step)
            shown = len(status["Steps"])
            if status["State"] != "running":
                return self.exit(int(status["State"] != "done"), status["Error"])
            await asyncio.sleep(_POLL_SECONDS)
            status = await self.ask("GET", f"{APP_PATH}/restore")
        return self.exit(1, "this restore has ended, and another one has begun")

    async def follow(self, path: str, body: dict) -> None:
        """Show a request's events. As the CLI does, repeat any request but a restart."""
        for attempts_left in reversed(range(1 if path == "restart" else _ATTEMPTS)):
            try:
                return await self._with_yes(f"{APP_PATH}/{path}", body)
            except ClusterError as error:
                if not isinstance(error, Unavailable) or not attempts_left:
                    self.command.is_unanswered = isinstance(error, Unavailable)
                    return self.exit(1, str(error))
                self.show(f"Retrying: {error}")
                await asyncio.sleep(_RETRY_SECONDS)
        return None

    async def _with_yes(self, path: str, body: dict) -> None:
        """Show and accept each risky change, as `--yes` does."""
        confirmed: list[str] = []
        while risks := await self._stream(
            _request("POST", path, body | {"Confirmed": confirmed})
        ):
            for risk in risks:
                self.show(risk.warning)
                confirmed.append(risk.id)

    async def _stream(self, request: Request) -> tuple[RiskyChange, ...] | None:
        async with self._client().send(request) as response:
            await response.raise_for_status()
            async for line in response.lines():
                event = msgspec.json.decode(line, type=DeployEvent)
                if event.unconfirmed:
                    return event.unconfirmed
                if event.verdict is not None:
                    return self._end(event.verdict)
                if (progress := event.progress) is not None:
                    subject, is_done = f"{progress.kind} {progress.name}", progress.done
                    self.show(
                        progress.detail, subject, progress.state, is_done or progress.failed
                    )
                elif event.notice:
                    self.show(event.notice)
        raise Unavailable("the manager has stopped responding")

    def _end(self, verdict: Verdict) -> None:
        failures = verdict.failures
        self.command.is_held = verdict.is_held
        self.command.rolled_back = tuple(f.service for f in failures if f.rolled_back)
        reasons = (
            f"{failure.service}: {failure.message}. {failure.outcome}" for failure in failures
        )
        result = " | ".join((verdict.summary, *reasons)).replace("\n", " ")
        self.exit(0 if verdict.succeeded else 1, result)

    def _client(self) -> Client:
        if not self._managers:
            raise Unavailable("no manager answers")
        manager = self._rng.choice(list(self._managers.values()))
        return Client(f"the manager on {manager.node}", manager.connect)


def _request(method: str, path: str, body: object) -> Request:
    if body is None:
        return Request(method, path)
    return Request(method, path, [JSON_CONTENT], msgspec.json.encode(body))
