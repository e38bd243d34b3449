"""The leader's controller of git sources: runs the polls and the jobs of stored attempts."""

import asyncio
from collections.abc import Iterator
from functools import partial

from msgspec import Struct, field
from msgspec.structs import replace

from manager.access.settings import Settings
from manager.access.tokens import Tokens
from manager.access.users import Users
from manager.agents.git_jobs import RunGitJob
from manager.apps.message_masking import AppValues
from manager.automation.git.attempts import Progress, own_rollout
from manager.automation.git.branches import Poll
from manager.automation.git.credentials import remote_of
from manager.automation.git.decider import decide
from manager.automation.git.jobs import result_of
from manager.automation.git.logs import Log, sealed_log, stored_lines
from manager.automation.git.polling import Poller
from manager.automation.git.waiting_risks import storing_ids
from manager.cluster_objects.operations import ClusterOperations
from manager.orchestration.controller_runner import Context
from manager.state.keyed_changes import put
from manager.state.pauses import why_paused
from shoal.common.aio.stalls import awake_time
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import Clock
from shoal.model.api.apps.git_sources import BranchState
from shoal.model.changes import Group, Update
from shoal.model.errors import Unavailable
from shoal.model.git.jobs import (
    DeployCommit,
    Failed,
    GitEvent,
    GitJob,
    Remote,
    Unconfirmed,
)
from shoal.model.git.reviews import review_scope
from shoal.model.git.sources import TOKEN_PREFIX, GitBranch, GitSource

_LOOK_SECONDS = 180.0
_CHECK_SECONDS = 1.0
_LAST_LINES = 100
_INTERRUPTED = Failed(message="the leader has changed", is_temporary=True)


class _Run(Progress, kw_only=True):
    log: Log = field(default_factory=Log)


class _Pass(Struct, frozen=True):
    """A pass that has left nothing to store: the poll that it knew of each repository."""

    polls: dict[Remote, int]
    followed: asyncio.Event = field(default_factory=asyncio.Event)


class Sources:
    """Lives for one term. The handlers on the leader read the polls and the logs from it."""

    def __init__(
        self, operations: ClusterOperations, clock: Clock, context: Context, run_job: RunGitJob
    ) -> None:
        self._operations = operations
        self._memory, self._sealer = operations.memory, operations.sealer
        self._clock = clock
        self._context = context
        self._run_job = run_job
        settings = Settings(operations, clock)
        self._tokens = Tokens(operations, settings, Users(operations, settings, clock), clock)
        self._pollers: dict[Remote, Poller] = {}
        self._runs: dict[str, _Run] = {}
        self._settled = _Pass({})
        self.is_active = context.is_active

    def last_poll(self, source: GitSource) -> Poll | None:
        poller = self._pollers.get(remote_of(self._sealer, source))
        poll = poller.last if poller and not why_paused(self._memory, source) else None
        return poll if poll is not None and poll.suits(source) else None

    def log_of(self, branch: GitBranch) -> Log | None:
        """Return the log of a running attempt. It is the same object as long as it grows."""
        run = self._runs.get(branch.attempt)
        return run.log if run is not None else None

    def ask(self, source: GitSource) -> int:
        """Have a source polled now; return the number of that poll."""
        return self._poller(remote_of(self._sealer, source)).ask()

    async def look(self, app: str, branch: str = "") -> None:
        """Poll now, and return once what the poll has shown is stored.

        A `branch` that waits for a review app counts as just pushed.
        """
        wanted: dict[Remote, int] = {}
        deadline = awake_time() + _LOOK_SECONDS
        while (source := self._memory.keyed(GitSource, app)) is not None:
            if why_paused(self._memory, source):
                return
            if (remote := remote_of(self._sealer, source)) not in wanted:
                self._poller(remote).prefer(branch)
                wanted[remote] = self.ask(source)
            if self._settled.polls.get(remote, 0) >= wanted[remote]:
                return
            if not self.is_active() or awake_time() > deadline:
                raise Unavailable(
                    f"the leader has not finished the poll of {app}: see `shoal git ls {app}`"
                )
            await self.settle()

    async def settle(self) -> None:
        """Give the controller a moment to act on the last write."""
        await wait_for_event(self._settled.followed, _CHECK_SECONDS)

    async def reconcile(self) -> float | None:
        memory = self._memory
        while True:
            sources = [s for s in memory.all_keyed(GitSource) if not why_paused(memory, s)]
            remotes = {source.app: remote_of(self._sealer, source) for source in sources}
            self._pollers = {remote: self._poller(remote) for remote in remotes.values()}
            self._align_jobs()
            polls = {source.app: poll for source in sources if (poll := self.last_poll(source))}
            now = self._clock.now()
            decision = decide(memory, polls, self._runs, now, self._operations.ids)
            if not decision.groups:
                break
            outcome = await self._context.commit.write([*map(self._with_log, decision.groups)])
            if outcome.conflicts:
                return 0.0
        self._settled.followed.set()
        self._settled = _Pass(
            {remote: poller.ended for remote, poller in self._pollers.items()}
        )
        return (decision.wake_at - now).total_seconds() if decision.wake_at else None

    def _poller(self, remote: Remote) -> Poller:
        if remote not in self._pollers:
            sources = partial(self._sources_of, remote)
            self._pollers[remote] = Poller(
                self._memory, remote, sources, self._run_job, self._clock
            )
        return self._pollers[remote]

    def _sources_of(self, remote: Remote) -> list[GitSource]:
        sources = (s for s in self._memory.all_keyed(GitSource) if s.url == remote.url)
        return [source for source in sources if remote_of(self._sealer, source) == remote]

    def _align_jobs(self) -> None:
        """An attempt whose rollout is stored needs no new job: that has the result."""
        memory, jobs = self._memory, self._context.jobs
        deploying = [b for b in memory.all_keyed(GitBranch) if b.state == BranchState.DEPLOYING]
        self._runs = {b.attempt: run for b in deploying if (run := self._runs.get(b.attempt))}
        for key in jobs.running:
            if key not in self._runs and key not in self._pollers.values():
                jobs.cancel(key)
        for poller in self._pollers.values():
            jobs.start(poller, poller.poll_once)
        for branch in deploying:
            source, run = memory.keyed(GitSource, branch.source), self._runs.get(branch.attempt)
            if run is None and branch.begun:
                log = Log(stored_lines(memory, self._sealer, branch.app, branch.attempt))
                self._runs[branch.attempt] = _Run(log=log, result=_INTERRUPTED)
            elif source and not (run and run.result) and not why_paused(memory, source):
                run = self._runs.setdefault(branch.attempt, _Run())
                jobs.start(branch.attempt, partial(self._deploy, source, branch, run))

    async def _deploy(self, source: GitSource, branch: GitBranch, run: _Run) -> None:
        group, issued = self._tokens.for_job(TOKEN_PREFIX + branch.app, branch.app)
        if (await self._context.commit.write([group])).conflicts:
            raise Unavailable(f"the token for {branch.app} was not stored")
        work = DeployCommit(
            app=source.app,
            branch=branch.branch,
            commit=branch.commit.id,
            token=issued.token,
            request_id=branch.attempt,
            review=branch.branch if branch.is_review else "",
            path=source.path,
            files=source.files,
            profiles=source.profiles,
            domains=source.domains,
            pull=branch.is_refresh,
            confirmed=branch.confirmed,
            known_inputs=branch.earlier.inputs if branch.earlier else "",
        )

        apps = (branch.app, review_scope(source.app)) if branch.is_review else (branch.app,)
        values = AppValues(self._memory, self._sealer, apps)

        def receive(event: GitEvent) -> None:
            if event.inputs or event.result:  # the job has read the variables since its start
                values.read()
            if event.lines:
                run.log.add([values.masked("\n".join(line.text for line in event.lines))])
            if event.commit or event.inputs:
                run.commit, run.inputs = event.commit or run.commit, event.inputs or run.inputs
                self._wake()

        job = GitJob(remote_of(self._sealer, source), work)
        result = await result_of(self._run_job, job, receive)
        if isinstance(result, Failed):
            result = replace(result, message=values.masked(result.message))
        run.result = result

    def _wake(self) -> None:
        self._context.jobs.start("wake", partial(asyncio.sleep, 0))

    def _with_log(self, group: Group) -> Group:
        """Store the log when an attempt's rollout begins, and with its result and risks."""
        change = group.changes[0]
        if not (isinstance(change, Update) and isinstance(after := change.object, GitBranch)):
            return group
        before, run = self._memory.keyed(GitBranch, after.app), self._runs.get(after.attempt)
        if not (run and before) or (before.state, before.begun) == (after.state, after.begun):
            return group
        if after.state != BranchState.DEPLOYING:
            last = "\n".join(run.log.since()[-_LAST_LINES:])
            run.log.add(line for line in self._ending(after, run) if line not in last)
        stored = [put(self._memory, sealed_log(self._sealer, after, run.log))]
        if after.risks and isinstance(run.result, Unconfirmed):
            stored.append(storing_ids(self._memory, after, run.result.risks))
        return replace(group, changes=(*group.changes, *stored))

    def _ending(self, branch: GitBranch, run: _Run) -> Iterator[str]:
        """Yield the result, which a job cannot log if it has not seen its rollout end."""
        is_lost = isinstance(run.result, Failed) and run.result.is_temporary
        if is_lost and (rollout := own_rollout(self._memory, branch)) is not None:
            yield "The job was interrupted, and the cluster has finished its rollout."
            for failure in filter(None, (s.now.failure for s in rollout.services.values())):
                yield from failure.log_lines
        if is_lost or not (branch.begun and run.result):
            yield from branch.message.splitlines()
