"""Carries out one stored rollout, from wherever an earlier leader has left it."""

import asyncio
from collections.abc import Callable

import structlog
from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.apps.desired_state.app_records import AppRecords
from manager.apps.plan.steps import Action
from manager.apps.rollout.canary.gate import CanaryGate
from manager.apps.rollout.data_stage import DataStage
from manager.apps.rollout.lifecycle.error_rollbacks import with_rollbacks
from manager.apps.rollout.logins import INGRESS, open_logins
from manager.apps.rollout.pace.surge_room import SurgeRoom
from manager.apps.rollout.record_writer import RecordWriter
from manager.apps.rollout.reporting.data_results import with_way_back
from manager.apps.rollout.reporting.progress import POLL_SECONDS, REST_SECONDS
from manager.apps.rollout.reporting.results import result_of, stopped
from manager.apps.rollout.reporting.wording import stored_error
from manager.apps.rollout.response_check import ResponseCheck
from manager.apps.rollout.shell import Shell
from manager.apps.rollout.stored_steps import load, with_states
from manager.apps.rollout.working_urls import WorkingUrls
from manager.cluster_objects.operations import ClusterOperations
from manager.state.view import View
from shoal.common.aio.concurrent import alongside, first_error
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import Clock
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import SHOAL
from shoal.model.apps.versions import VersionState
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.ingress.settings import IngressSettings
from shoal.model.objects import Object
from shoal.model.rollouts import AppRollout, OwedUrls, Phase

_log = structlog.get_logger(__name__)

_SAVED_PER_SECOND = 200
"""Limits how often the records of a large app are rewritten, in services."""


class Driver:
    """Writes and watches the services of a rollout as its caller, and stores the result."""

    def __init__(
        self,
        operations: ClusterOperations,
        clock: Clock,
        ask_agent: AskAgent,
        rollout: AppRollout,
        is_in_charge: Callable[[], bool],
    ) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._ask_agent = ask_agent
        self._rollout = rollout
        self._is_in_charge = is_in_charge
        self._writer = RecordWriter(operations, clock, rollout, is_in_charge)
        self._data = DataStage(self._memory, clock, self._writer, rollout)
        self._urls = WorkingUrls(operations, rollout)
        self._room = SurgeRoom(operations, ask_agent)
        self._shell: Shell | None = None

    async def run(self) -> None:
        """Return once the rollout has ended, or this manager is no longer in charge of it."""
        with acting_as(self._rollout.caller):
            try:
                async with alongside(self._urls.find(), self._room.find()):
                    await self._drive()
            except ClusterError as error:
                await self._stop(stored_error(error))
            except Exception:  # noqa: BLE001 - a retry would fail alike, while the client waits
                _log.exception("rollout failed", app=self._rollout.app)
                await self._stop("an internal error occurred: see the leader's log")

    async def _drive(self) -> None:
        with self._memory.woken_by(Object) as changed:
            while self._is_in_charge() and self._writer.stored() is not None:
                changed.clear()
                try:
                    rest = await self.advance()
                except Unavailable as error:
                    _log.info("rollout waits", app=self._rollout.app, reason=str(error))
                    await asyncio.sleep(POLL_SECONDS)
                    continue
                if self._writer.stored() is not None:
                    await asyncio.sleep(rest)
                    await wait_for_event(changed, self._pause())

    def _pause(self) -> float | None:
        wake_at = self._shell.wake_at if self._shell else self._data.deadline
        return (wake_at - self._clock.now()).total_seconds() if wake_at else None

    async def advance(self) -> float:
        """Advance the rollout, and store its state. Return the seconds until the next call."""
        # a partitioned manager must not decide the outcome
        await self._operations.barrier.wait()
        self._writer.check_current()
        if not await self._data.advance(lambda: self._load().rollout.steps.values()):
            return REST_SECONDS
        if (shell := self._shell) is None:
            shell = self._shell = self._load()
            self._room.begin(shell.rollout, shell.states)
            await self._urls.precede(shell.rollout)
            shell.states = self._urls.noted_in(shell.states)
            if shell.states.timers.broken:  # the updater reads that when a spec is written
                await self._writer.save(self._with_progress, shell.states.timers)
        await shell.advance()
        shell.states = self._room.noted_in(self._urls.noted_in(shell.states))
        if shell.states.is_done:
            shell.states = await with_rollbacks(
                self._operations,
                self._ask_agent,
                shell.rollout,
                shell.states,
                self._writer.notify,
            )
            if not shell.states.is_done:
                await shell.advance()
        if shell.states.is_done:
            await self._finish(shell)
        elif await self._writer.save(self._with_progress, shell.states.timers):
            return max(REST_SECONDS, len(shell.rollout.steps) / _SAVED_PER_SECOND)
        return POLL_SECONDS if shell.states.is_held else REST_SECONDS

    def _load(self) -> Shell:
        operations = self._operations
        view = self._memory
        clock = self._clock
        writer = self._writer
        stored = writer.stored() or self._rollout
        rollout, states = load(
            view,
            operations.sealer,
            stored,
            writer.version(),
            view.epoch,
            clock.now(),
            operations.ids,
        )
        gate = CanaryGate(operations, clock, stored.app, stored.uid)
        return Shell(view, clock, writer, rollout, states, gate)

    def _with_progress(self, stored: AppRollout) -> AppRollout:
        return with_states(stored, self._shell.states) if self._shell else stored

    async def _finish(self, shell: Shell) -> None:
        has_failed = any(
            state.phase is Phase.FAILED for state in shell.states.services.values()
        )
        await self._forget_edits(shell)
        # A limited caller's rollout has an email only with an admin's consent (`of_caller`).
        caller = self._rollout.caller
        has_consent = caller.is_limited and self._rollout.ingress_email is not None
        with acting_as(SHOAL if has_consent else caller):
            check = None if has_failed else await self._checked(shell)
        owed = OwedUrls() if check else await self._urls.owed_without_check(shell.states.timers)

        def ended(view: View, stored: AppRollout) -> AppRollout:
            stored = self._with_progress(stored)
            result = result_of(view, stored, self._writer.version())
            result = replace(result, enabled_ingress=shell.states.timers.enabled_ingress)
            stored = (
                check.applied_to(view, stored, result)
                if check
                else replace(stored, result=result, owed=owed)
            )
            return with_way_back(view, stored, self._clock.now())

        unanswered = frozenset(check.unanswered if check else ())
        state = VersionState.FAILED if has_failed or unanswered else VersionState.DEPLOYED
        await self._writer.finish(state, ended, unanswered, check.record if check else None)
        _log.info("deploy ended", app=self._rollout.app, state=state.value)

    async def _forget_edits(self, shell: Shell) -> None:
        """Forget the manual edits that the deployed project has taken over."""
        stored = self._writer.stored() or self._rollout
        deployed = []
        unscaled = set()
        for name, step in shell.rollout.steps.items():
            planned = stored.services[name]
            phase = shell.states.services[name].phase
            is_deployed = phase is Phase.SUCCEEDED and step.action is not Action.REMOVE
            is_spec_known = stored.is_last_version or not step.is_overtaken
            if planned.resets_edits and is_deployed and is_spec_known:
                deployed.append(step.spec)
            if planned.keeps_scale or step.is_overtaken:
                unscaled.add(name)
        if deployed:
            records = AppRecords(self._operations, self._clock, stored.app)
            await records.forget_edits(deployed, unscaled, stored.created_at)

    async def _checked(self, shell: Shell) -> ResponseCheck:
        """Check that the services respond, and store the progress if that takes a while."""
        await self._enable_ingress(shell)
        writer = self._writer
        stored = writer.stored() or self._rollout
        check = ResponseCheck(self._operations, self._clock, stored, shell.states.timers)
        with first_error():
            async with asyncio.TaskGroup() as tasks:
                running = tasks.create_task(
                    check.run(writer.version().source), name="response check"
                )
                await asyncio.wait([running], timeout=REST_SECONDS)
                while not running.done():
                    await self._operations.barrier.wait()  # a partition fails probes too
                    writer.check_current()
                    shell.states = replace(shell.states, timers=check.timers)
                    await writer.save(self._with_progress, check.timers, check.record)
                    pause = max(POLL_SECONDS, len(stored.services) / _SAVED_PER_SECOND)
                    await asyncio.wait([running], timeout=pause)
        return check

    async def _enable_ingress(self, shell: Shell) -> None:
        """Turn the ingress on for the cluster's first domain, or retry it with a new login."""
        stored = self._writer.stored() or self._rollout
        email = stored.ingress_email
        before = shell.states
        steps = (
            step for step in shell.rollout.steps.values() if step.action is not Action.REMOVE
        )
        if email is None or not any(DOMAIN_LABEL in step.spec.labels for step in steps):
            return
        login = open_logins(self._operations.sealer, stored).new.get(INGRESS, "")
        try:
            if before.timers.enabled_ingress or not self._memory.all_keyed(IngressSettings):
                # It takes two writes, which a retry completes.
                shell.states = replace(
                    before, timers=replace(before.timers, enabled_ingress=True)
                )
                await self._operations.ingress.turn_on(IngressSpec(email=email), login)
            else:
                await self._operations.ingress.retry(login)
        except Unavailable:
            raise
        except ClusterError as error:  # the check tries again, and reports this
            shell.states = replace(before, timers=replace(before.timers, enabled_ingress=False))
            _log.warning("ingress not enabled", app=self._rollout.app, reason=str(error))

    async def _stop(self, reason: str) -> None:
        result = stopped(self._rollout.app, reason)
        _log.info("deploy ended", app=self._rollout.app, summary=result.summary)
        owed = self._rollout.owed_urls
        if self._shell is not None and self._writer.stored() is not None:
            owed = await self._urls.owed_without_check(self._shell.states.timers)
        await self._writer.save(
            lambda stored: replace(self._with_progress(stored), result=result, owed=owed)
        )
