"""The leader's controller of canaries: waits for each candidate, and has it judged.

The judge's notes are in memory, so a new leader judges anew from the nodes' totals.
"""

import asyncio
from collections.abc import Awaitable, Callable
from datetime import timedelta
from functools import partial
from typing import Protocol

import msgspec
import structlog
from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.apps.api_views.canaries import uncounted_nodes, watched_of
from manager.apps.rollout.canary.room import is_in_the_way
from manager.apps.rollout.canary.task_output import failed_task
from manager.apps.services.alarm import Alarm
from manager.apps.verdict.policy import CANARY
from manager.apps.verdict.verdict import (
    Failed,
    ServiceVerdict,
    Working,
    awaits_candidate,
    lacks_room,
    new_watch,
    verdict,
)
from manager.cluster_objects.operations import ClusterOperations
from manager.orchestration.canary_analysis.readings import ProbeRound, Reading, probe_round
from manager.orchestration.canary_analysis.verdicts import (
    Notes,
    Outcome,
    first_share,
    judge,
    longest,
)
from manager.orchestration.controller_runner import Jobs
from manager.orchestration.tasks.readiness import readiness_of
from manager.orchestration.updates.canary_ends import in_phase
from manager.state.app_policies.begun_migrations import open_migrations
from manager.state.serving import is_wanted_and_running
from shoal.common.clock import Clock, monotonic
from shoal.model.canary.records import Canary, CanaryMode, CanaryPhase
from shoal.model.canary.settings import Judged
from shoal.model.changes import Group, Update
from shoal.model.errors import Unavailable
from shoal.model.ids import TaskID
from shoal.model.ingress.probes import ProbeStatuses
from shoal.model.objects import Service, Task
from shoal.model.rollouts import AppRollout, Trouble, Watch
from shoal.model.traffic import Traffic, Watched

_log = structlog.get_logger(__name__)

_STARTING_SECONDS = 0.1
_JUDGING_SECONDS = 0.5
_UNJUDGED_SECONDS = 2.0
_OUTPUT_SECONDS = 1.0
_LEADERS = 3
"""The deadline lets this many leaders judge a canary, one after another."""


class Probe(Protocol):
    """Sends GETs to both versions of a service, and returns their statuses."""

    def __call__(self, service: Service, *, new: int, old: int) -> Awaitable[ProbeStatuses]: ...


class CanaryTools(msgspec.Struct, frozen=True, kw_only=True):
    """What the controller uses of its manager."""

    operations: ClusterOperations
    clock: Clock
    read_traffic: Callable[[Watched], Traffic]
    probe: Probe
    await_routes: Callable[[Service], Awaitable[list[str]]]
    ask_agent: AskAgent


class Canaries:
    """Runs one job for each canary that has not ended."""

    def __init__(self, tools: CanaryTools, jobs: Jobs) -> None:
        self._tools = tools
        self._jobs = jobs
        self._runs: dict[str, _CanaryRun] = {}

    async def reconcile(self) -> None:
        """Start the jobs of new canaries. A job that has failed goes on with its notes."""
        self._runs = {
            canary.candidate: self._runs.get(canary.candidate)
            or _CanaryRun(self._tools, self._jobs, canary)
            for canary in self._tools.operations.memory.all_keyed(Canary)
            if not canary.has_ended
        }
        for key, run in self._runs.items():
            self._jobs.start(key, run.step)


class _CanaryRun:
    """Follows one canary from its start to its end."""

    def __init__(self, tools: CanaryTools, jobs: Jobs, canary: Canary) -> None:
        self._tools = tools
        self._jobs = jobs
        self._view = tools.operations.memory
        self._first = canary
        self._watch: Watch | None = None
        self._notes = Notes()
        self._probes: list[ProbeRound] = []

    def _canary(self) -> Canary | None:
        canary = self._view.keyed(Canary, self._first.service_id)
        is_same = canary is not None and canary.candidate == self._first.candidate
        return canary if canary is not None and is_same and not canary.has_ended else None

    async def step(self) -> float | None:
        """Take one look at the canary; return the seconds until the next, or None."""
        if (canary := self._canary()) is None:
            return None
        service, candidate = map(self._view.service, (canary.service_id, canary.candidate))
        if service is None or candidate is None:  # the control loop ends it
            return _JUDGING_SECONDS
        is_judged = (
            canary.mode is not CanaryMode.PREVIEW and canary.settings.judge is not Judged.OFF
        )
        # Also while it starts, so that the nodes' streams are open at its first request.
        watched = watched_of(canary, service.spec.name)
        traffic = self._tools.read_traffic(watched) if is_judged else None
        if canary.awaits_routes:
            self._jobs.start((canary.candidate, "routes"), partial(self._begin_hold, service))
        if crowded := self._task_without_room(canary, candidate):
            await self._give_way(canary, crowded)
        elif canary.phase is CanaryPhase.STARTING:
            await self._await_candidate(canary, candidate)
            return _STARTING_SECONDS
        elif traffic is None and not canary.awaits_routes:
            return _UNJUDGED_SECONDS
        elif isinstance(look := self._look(canary, candidate), Failed):
            await self._fail(canary, look.trouble)
        elif traffic is not None:
            await self._judge(canary, service, candidate, traffic)
            if self._notes.rounds and not self._probes:  # the judge counts from their answers
                return _STARTING_SECONDS
        return _JUDGING_SECONDS

    def _task_without_room(self, canary: Canary, candidate: Service) -> Task | None:
        """Return a task that waits for room, if the update should go on without a candidate."""
        if not canary.gives_way or open_migrations(self._view, candidate.spec):
            return None
        updating = [s for s in self._view.services_of_app(canary.app) if s.update is not None]
        starting = [candidate] if canary.phase is CanaryPhase.STARTING else []
        waiting = (
            task
            for service in (*starting, *updating)
            for task in readiness_of(self._view, service).coming
        )
        crowded = next(
            (t for t in waiting if lacks_room(t) and is_in_the_way(self._view, canary, t)), None
        )
        return None if crowded is None or awaits_candidate(self._view, crowded) else crowded

    async def _give_way(self, canary: Canary, task: Task) -> None:
        now = self._tools.clock.now()
        if canary.phase is CanaryPhase.PROMOTING:
            await self._write(in_phase(canary, CanaryPhase.PROMOTED, now))
        else:
            why = f"there is no room for one more task ({task.status.err})"
            await self._write(in_phase(canary, CanaryPhase.SKIPPED, now, why))

    def _look(self, canary: Canary, candidate: Service) -> ServiceVerdict:
        """Once the candidate has served, only an exit fails it, and no timeout."""
        view, now = self._view, self._tools.clock.now()
        rollout = view.keyed(AppRollout, canary.app)
        timeout = timedelta(seconds=rollout.timeout if rollout is not None else 0)
        watch = self._watch or new_watch(view, candidate, now, before=0)
        policy = replace(
            CANARY, timeout=timeout, times_out=canary.phase is CanaryPhase.STARTING
        )
        look = verdict(view, candidate, watch, policy, Alarm(view, now))
        self._watch = look.watch
        return look

    async def _await_candidate(self, canary: Canary, candidate: Service) -> None:
        look, now = self._look(canary, candidate), self._tools.clock.now()
        if isinstance(look, Failed):
            await self._fail(canary, look.trouble)
        elif isinstance(look, Working):
            share = 0 if canary.mode is CanaryMode.PREVIEW else first_share(canary.settings)
            serving = in_phase(canary, CanaryPhase.SERVING, now)
            deadline = now + _LEADERS * _longest(canary)
            await self._write(replace(serving, share=share, started_at=now, deadline=deadline))

    async def _begin_hold(self, service: Service) -> None:
        """Hold once the preview URL works; until then the old version would answer it."""
        if late := await self._tools.await_routes(service):
            _log.warning("canary not routed", service=service.spec.name, nodes=late)
        canary, candidate = self._canary(), self._view.service(self._first.candidate)
        if canary is None or candidate is None or not canary.awaits_routes:
            return
        if not isinstance(self._look(canary, candidate), Failed):  # `step` fails it
            now = self._tools.clock.now()
            await self._write(replace(canary, deadline=None, updated_at=now))

    async def _judge(
        self, canary: Canary, service: Service, candidate: Service, traffic: Traffic
    ) -> None:
        running = readiness_of(self._view, candidate).running
        if not running:  # its node has failed; time without a candidate proves nothing
            self._notes, self._probes = Notes(), []
            return
        updated = (
            task
            for task in self._view.tasks_of_service(service.id)
            if task.spec_version > canary.spec_version and is_wanted_and_running(task)
        )
        reading = Reading(
            at=monotonic(),
            sides=traffic.sides,
            probes=tuple(self._probes),
            new_tasks=frozenset(task.id for task in (*running, *updated)),
            silent_nodes=uncounted_nodes(self._view, traffic),
        )
        ruling, now = judge(canary, self._notes, reading), self._tools.clock.now()
        judged = replace(canary, result=ruling.result)
        if ruling.outcome is Outcome.ROLL_BACK:
            await self._roll_back(in_phase(judged, CanaryPhase.ROLLED_BACK, now), running[0])
        elif ruling.outcome is not Outcome.GO_ON:
            passed = in_phase(judged, CanaryPhase.PROMOTING, now)
            await self._write(replace(passed, share=ruling.notes.share))
        elif (ruling.share, ruling.generation) != (canary.share, canary.generation):
            changed = replace(canary, share=ruling.share, generation=ruling.generation)
            await self._write(replace(changed, updated_at=now))
        self._notes = ruling.notes
        if ruling.probe:
            probe = partial(self._probe, service, ruling.probe, self._probes)
            self._jobs.start((canary.candidate, "probes", reading.at), probe)

    async def _probe(self, service: Service, count: int, rounds: list[ProbeRound]) -> None:
        """Add a round to `rounds`, which a judge that has begun anew no longer reads."""
        try:
            statuses = await self._tools.probe(service, new=count, old=count)
        except Unavailable as error:
            _log.info("canary not probed", service=service.spec.name, reason=str(error))
            statuses = ProbeStatuses()
        rounds.append(probe_round(statuses))

    async def _fail(self, canary: Canary, trouble: Trouble) -> None:
        ended = in_phase(
            canary, CanaryPhase.ROLLED_BACK, self._tools.clock.now(), trouble.message
        )
        await self._roll_back(ended, self._view.task(TaskID(trouble.task_id)))

    async def _roll_back(self, ended: Canary, task: Task | None) -> None:
        """Store the verdict with the task's output. Visitors do not wait for a slow node."""
        output = None
        if task is not None:
            read = partial(failed_task, self._tools.operations, self._tools.ask_agent, task)
            try:
                async with asyncio.timeout(_OUTPUT_SECONDS):
                    output = await read()
            except TimeoutError:
                if (serving := self._canary()) is not None and serving.share:
                    await self._write(replace(serving, share=0))
                output = await read()
        if (present := self._canary()) is not None:
            ended = replace(ended, version=present.version, guard=present.guard)
            await self._write(replace(ended, failed_task=output))

    async def _write(self, wanted: Canary) -> None:
        """Store the record unless it has changed since it was read; the next look retries."""

        def decide() -> tuple[Group, None]:
            present = self._canary()
            is_current = present is not None and present.version == wanted.version
            return Group(
                (Update(wanted),) if is_current else (), f"canary {wanted.phase}"
            ), None

        await self._tools.operations.writer.write(decide)


def _longest(canary: Canary) -> timedelta:
    return timedelta(seconds=longest(canary.settings))
