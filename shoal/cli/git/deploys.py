"""`shoal git logs` and `shoal git sync`: follows a deploy that the cluster runs."""

import argparse
from collections.abc import Callable
from contextlib import aclosing

from shoal.cli.apps.progress.display import say, say_lines
from shoal.cli.apps.progress.display_text import plain_text
from shoal.cli.apps.targets import named_app
from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower, on_interrupt
from shoal.cli.client.json_lines import json_lines
from shoal.cli.consent import accepted, consent_of
from shoal.cli.git.listing import commit_text, poll_error
from shoal.common.error_text import printable
from shoal.model.api.apps.git_sources import (
    LIVE,
    BranchState,
    BranchStatus,
    LogEvent,
    SourceStatus,
    SyncRequest,
)
from shoal.model.api.routes.git_routes import SOURCE_LOG, SOURCE_STATUS, SOURCE_SYNC
from shoal.model.apps.risks import MAX_CONFIRMATIONS
from shoal.model.errors import FailedPrecondition, NotFound, Unavailable


async def logs(client: Client, arguments: argparse.Namespace) -> int:
    app = await named_app(client, arguments, arguments.app)
    log = _Log(client, app, arguments.branch, lambda line: print(plain_text(line), flush=True))
    status = await (log.follow() if arguments.follow else log.read(follow=False))
    say_lines(_outcome(status))
    return 0


async def sync(client: Client, arguments: argparse.Namespace) -> int:
    """Deploy the newest commit. `--yes` accepts one list of risks, the waiting one if any."""
    app = await named_app(client, arguments, arguments.app)
    branch = arguments.branch

    async def deploy(commit: str = "", confirmed: tuple[str, ...] = ()) -> BranchStatus:
        request = SyncRequest(branch=branch, commit=commit, confirmed=confirmed)
        source = await client.call(
            "POST", SOURCE_SYNC.path(app=app), SourceStatus, body=request
        )
        return await await_result(client, app, branch, polled_branch(source, branch))

    status = _branch(await client.get(SOURCE_STATUS.path(app=app), SourceStatus), branch)
    if not (arguments.yes and status and status.state == BranchState.UNCONFIRMED):
        status = await deploy()
    for _ in range(1 if arguments.yes else MAX_CONFIRMATIONS):
        if status.state != BranchState.UNCONFIRMED:
            break
        await accepted(status.risks, consent_of(arguments))
        status = await deploy(status.commit.id, tuple(r.confirmation for r in status.risks))
    return report(status)


def polled_branch(source: SourceStatus, name: str) -> BranchStatus:
    """Return a branch as the last poll has seen it. Raise if that poll has failed."""
    if source.paused:
        raise FailedPrecondition(f"the source of {source.app} is {source.paused}")
    if error := poll_error(source):
        raise FailedPrecondition(
            f"the source of {source.app} is stored, but its poll has failed: {error}"
        )
    if status := _branch(source, name):
        return status
    raise NotFound(
        f"{source.url} has no branch {name or source.branch}, or it matches no --review of"
        f" {source.app}: see `shoal git ls {source.app}`"
    )


async def await_result(
    client: Client, app: str, branch: str, status: BranchStatus
) -> BranchStatus:
    """Show the log of a deploy that runs or has failed, and return its result."""
    if status.state not in (BranchState.QUEUED, BranchState.DEPLOYING, BranchState.FAILED):
        return status
    hint = f"Interrupted. The deploy continues in the cluster: see `shoal git ls {app}`."
    with on_interrupt(hint):
        return await _Log(client, app, branch, say).follow()


def report(status: BranchStatus) -> int:
    """Print a deploy's result, and return the exit status."""
    if status.state not in LIVE:
        for risk in status.risks:
            say(risk.warning)
        say_lines(f"shoal: {_outcome(status)}")
        return 1
    print(printable(f"{status.app} runs {commit_text(status.commit)}"))
    for url in status.urls:
        print(f"  {printable(url)}")
    return 0


def _outcome(status: BranchStatus) -> str:
    what = printable(f"commit {status.commit.id[:7]} of {status.branch}: {status.state}")
    return f"{what}: {status.message}" if status.message else what


def _branch(source: SourceStatus, name: str) -> BranchStatus | None:
    if name in ("", source.branch):
        return source.head
    return next((review for review in source.reviews if review.branch == name), None)


class _Log:
    """A deploy's log. Each request begins at its first line, but no line is shown twice."""

    def __init__(
        self, client: Client, app: str, branch: str, show: Callable[[str], None]
    ) -> None:
        self._client = client
        self._path = SOURCE_LOG.path(app=app)
        self._branch = branch
        self._show = show
        self._shown: list[str] = []
        self._follower = Follower(announce=lambda reason: say(f"Retrying: {reason}"))

    async def follow(self) -> BranchStatus:
        """Read to the deploy's end, also while a manager restarts or a leader is elected."""
        return await self._follower.repeat(lambda: self.read(follow=True))

    async def read(self, *, follow: bool) -> BranchStatus:
        query = {"branch": self._branch, "follow": str(int(follow))}
        position = 0
        async with (
            self._client.stream("GET", self._path, query=query) as chunks,
            aclosing(json_lines(chunks, LogEvent)) as events,
        ):
            async for event in events:
                self._follower.note_progress()
                if event.restarts:
                    position = 0
                    self._forget(position)
                for line in event.lines:
                    if self._shown[position : position + 1] != [line]:
                        self._forget(position)
                        self._shown.append(line)
                        self._show(line)
                    position += 1
                if event.status:
                    return event.status
        raise Unavailable(f"the manager at {self._client.url} has stopped responding")

    def _forget(self, position: int) -> None:
        if self._shown[position:]:
            say("The deploy has begun again.")
            del self._shown[position:]
