"""A git server and the jobs of its agent, in memory, with the leader that runs them."""

import asyncio
import base64
import hashlib
from collections.abc import AsyncGenerator, Callable, Mapping
from typing import Any

import msgspec

from shoal.common.engine_http.callers import CALLER, encode_caller
from shoal.common.engine_http.client import Client
from shoal.common.engine_http.client_request import JSON_CONTENT, Request
from shoal.model.access.audit import Caller, CallerKind, role_text
from shoal.model.access.records import AppUser
from shoal.model.access.token_format import parse_token
from shoal.model.api.apps.deploys import DeployEvent
from shoal.model.apps.records import Commit
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.git.jobs import (
    Branches,
    CommitTimes,
    DateCommits,
    DeployCommit,
    Deployed,
    Failed,
    GitEvent,
    GitJob,
    GitResult,
    HostKeys,
    LogLine,
    ScanHostKeys,
    Unconfirmed,
    Untouched,
)
from shoal.model.git.reviews import review_app_name
from tests.unit.manager.api.manager_api import Manager

URL = "git@git.test:acme/shop.git"


def host_key(word: str) -> str:
    return f"ssh-ed25519 {base64.b64encode(bytes(3) + word.encode()).decode()}"


def person(name: str, role: str, *apps: str) -> Caller:
    return Caller(kind=CallerKind.PERSON, name=name, via="tcp", role=role_text(role, apps))


class GitServer:
    """Runs git jobs. A commit gives a deploy request, which is sent with the token's rights.

    Attributes:
        failure: the result of every job, if set.
        build_failure: the same only for deploys.
    """

    def __init__(self, manager: Manager, api: Client, group: asyncio.TaskGroup) -> None:
        self.heads: dict[str, str] = {}
        self.times: dict[str, int] = {}
        self.date_failure: Failed | None = None
        self.host_keys = (host_key("first"),)
        self.failure: Failed | None = None
        self.build_failure: Failed | None = None
        self.build_seconds, self.list_seconds = 5.0, 0.2
        self.jobs: list[GitJob] = []
        self.building = 0
        self._commits: dict[str, Callable[[], Mapping[str, Any]]] = {}
        self._inputs: dict[str, str] = {}
        self._manager, self._api, self._group = manager, api, group
        self._leading: asyncio.Task[None] | None = None
        manager.outside.run_git_job = self.run

    def push(
        self, request: Callable[[], Mapping[str, Any]], branch: str = "main", inputs: str = ""
    ) -> str:
        """Commits with the same `inputs` differ only outside the project."""
        commit = hashlib.sha1(str(len(self._commits)).encode()).hexdigest()
        self.heads[branch], self._commits[commit] = commit, request
        self._inputs[commit] = inputs or commit
        return commit

    @property
    def deploys(self) -> list[DeployCommit]:
        return [job.work for job in self.jobs if isinstance(job.work, DeployCommit)]

    def resign(self) -> None:
        self._manager.forget_git_sources()
        if self._leading is not None:
            self._leading.cancel()

    def elect(self) -> None:
        """Replace the controller, which ends its jobs."""
        self.resign()
        self._leading = self._group.create_task(self._manager.run_row("git sources"))

    async def run(self, job: GitJob) -> AsyncGenerator[GitEvent]:
        self.jobs.append(job)
        heads, work = dict(self.heads), job.work
        await asyncio.sleep(self.list_seconds)
        if isinstance(work, ScanHostKeys):
            yield GitEvent(result=HostKeys(self.host_keys))
        elif self.failure is not None:
            yield GitEvent(result=self.failure)
        elif isinstance(work, DateCommits):
            yield GitEvent(result=self.date_failure or CommitTimes(self.times))
        elif not isinstance(work, DeployCommit):
            yield GitEvent(result=Branches(heads, "main" if work.with_default else None))
        else:
            yield GitEvent(commit=Commit(id=work.commit, message="A change"))
            yield GitEvent(inputs=self._inputs[work.commit])
            if self._inputs[work.commit] == work.known_inputs:
                yield GitEvent(result=Untouched())
            yield self._line(f"Building {work.commit[:7]}")
            self.building += 1
            try:
                await asyncio.sleep(self.build_seconds)
            finally:
                self.building -= 1
            result = self.build_failure or await self._deploy(work)
            yield self._line(result.summary if isinstance(result, Deployed) else "Done")
            yield GitEvent(result=result)

    def _line(self, text: str) -> GitEvent:
        return GitEvent(lines=(LogLine(self._manager.clock.now(), text),))

    async def _deploy(self, work: DeployCommit) -> GitResult:
        user = self._manager.memory.keyed(AppUser, parse_token(work.token).name)
        app = review_app_name(work.app, work.review) if work.review else work.app
        assert user.apps[0] == app
        body = {
            **self._commits[work.commit](),
            "RequestID": work.request_id,
            "Commit": {"ID": work.commit},
            "Pull": work.pull,
        }
        body.setdefault("Confirmed", work.confirmed)
        headers = [
            JSON_CONTENT,
            (CALLER, encode_caller(person(user.name, user.role, *user.apps))),
        ]
        path = f"/shoal/v1/apps/{app}/deploy"
        request = Request("POST", path, headers, msgspec.json.encode(body))
        while True:
            try:
                async with self._api.send(request) as response:
                    await response.raise_for_status()
                    lines = [line async for line in response.lines()]
            except Unavailable:
                await asyncio.sleep(1)
            except ClusterError as error:
                return Failed(message=str(error))
            else:
                break
        last = msgspec.json.decode(lines[-1], type=DeployEvent)
        if last.verdict is None:
            return Unconfirmed(last.unconfirmed)
        if last.verdict.succeeded:
            return Deployed(changed=last.verdict.changed, summary=last.verdict.summary)
        return Failed(message=last.verdict.summary)
