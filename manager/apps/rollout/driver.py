"""Carries out one stored rollout, from wherever an earlier leader has left it."""

import asyncio
from collections.abc import Callable
from datetime import datetime, timedelta

import structlog
from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.apps.records.git_deploys import is_from_git
from manager.apps.records.history_store import read_history
from manager.apps.records.source_history import SourceHistory
from manager.apps.rollout.at_once import replaced_at_once
from manager.apps.rollout.caller_rights import ACCOUNT_KINDS
from manager.apps.rollout.canary.gate import StoredCanaryGate
from manager.apps.rollout.early_end import earliest_end
from manager.apps.rollout.progress import POLL_SECONDS, REST_SECONDS
from manager.apps.rollout.response_check import ResponseCheck
from manager.apps.rollout.results import result_of, stopped
from manager.apps.rollout.resuming import resumed_steps
from manager.apps.rollout.service_group import ServiceGroup
from manager.apps.rollout.service_rollout import ServiceRollout
from manager.apps.rollout.writer import RolloutWriter
from manager.apps.state.app_records import AppRecords
from manager.control.operations import Operations
from manager.view import View
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import Clock, monotonic
from shoal.common.engine_http.callers import acting_as
from shoal.model.apps.versions import VersionState
from shoal.model.audit import SHOAL
from shoal.model.canary.records import Canary
from shoal.model.errors import ClusterError, Unavailable, first_of
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.ingress.settings import IngressSettings
from shoal.model.objects import Service, Task
from shoal.model.rollouts import AppRollout, Phase, StepState

_log = structlog.get_logger(__name__)

_HELD_SECONDS = 5.0
_SAVED_PER_SECOND = 200
"""Limits how often the record of a large app is rewritten, in services."""
_MOVING = (Phase.CANARY, Phase.HELD, Phase.WATCHING)
"""The phases whose details the following manager derives itself."""


class Driver:
    """Writes and watches the services of a rollout as its caller, and stores the result."""

    def __init__(
        self,
        operations: Operations,
        clock: Clock,
        rollout: AppRollout,
        is_in_charge: Callable[[], bool],
        ask_agent: AskAgent,
    ) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._rollout = rollout
        self._is_in_charge = is_in_charge
        self._ask_agent = ask_agent
        self._writer = RolloutWriter(operations, clock, rollout, is_in_charge)
        self._group: ServiceGroup | None = None
        self._enabled_ingress = False
        self._save_after = 0.0
        self._early_end: datetime | None = None

    async def run(self) -> None:
        """Return once the rollout has ended, or is no longer this manager's."""
        with acting_as(self._rollout.caller):
            try:
                await self._drive()
            except ClusterError as error:
                await self._stop(str(error))
            except Exception:  # noqa: BLE001 - a retry would fail alike, while the client waits
                _log.exception("rollout failed", app=self._rollout.app)
                await self._stop("an internal error occurred: see the leader's log")

    async def _drive(self) -> None:
        with self._memory.woken_by(
            Service, Task, Canary, AppRollout, *ACCOUNT_KINDS
        ) as changed:
            while self._is_in_charge() and self._writer.stored() is not None:
                changed.clear()
                try:
                    await self._advance()
                except Unavailable as error:
                    _log.info("rollout waits", app=self._rollout.app, reason=str(error))
                    await asyncio.sleep(POLL_SECONDS)
                if self._writer.stored() is not None:
                    is_held = self._group is not None and self._group.is_held
                    await asyncio.sleep(POLL_SECONDS if is_held else REST_SECONDS)
                    await wait_for_event(changed, _HELD_SECONDS if is_held else self._pause())

    def _pause(self) -> float:
        if self._early_end is None:
            return POLL_SECONDS
        return min(POLL_SECONDS, (self._early_end - self._clock.now()).total_seconds())

    async def _advance(self) -> None:
        # a partitioned manager must not decide the outcome
        await self._operations.barrier.wait()
        self._writer.check_current()
        group = self._group = self._group or self._resumed_group()
        await self._end_early(group)
        await group.advance()
        if group.is_done:
            await self._finish(group)
        elif self._has_news() and (group.is_held or monotonic() >= self._save_after):
            await self._writer.save(self._with_progress)
            self._save_after = monotonic() + len(group.services) / _SAVED_PER_SECOND

    async def _end_early(self, group: ServiceGroup) -> None:
        """Complete the last updates together. While any other step is open, they can wait."""
        view, self._early_end = self._memory, None
        services, ends = list[Service](), list[datetime]()
        for name in (name for name, one in group.services.items() if not one.progress.done):
            service = view.service_named(name)
            end = earliest_end(view, service) if service is not None else None
            # Only a running rollout notes which values have failed.
            if service is None or end is None or self._rollout.is_of_settings:
                return
            services.append(service)
            ends.append(end)
        self._early_end = max(ends, default=None)
        if self._early_end is not None and self._early_end <= self._clock.now():
            for service in services:
                await self._writer.complete_early(service)

    def _has_news(self) -> bool:
        stored = self._writer.stored()
        return stored is not None and self._with_progress(stored) != stored

    def _resumed_group(self) -> ServiceGroup:
        view, writer, sealer = self._memory, self._writer, self._operations.sealer
        rollout = writer.stored() or self._rollout
        gate = StoredCanaryGate(
            self._operations, self._clock, self._ask_agent, rollout.app, rollout.uid
        )
        timeout = timedelta(seconds=rollout.timeout)
        resumed, services = list(resumed_steps(view, sealer, rollout, writer.version())), []
        at_once = set[str]()
        if rollout.is_rollback:
            waiting = [step for step, state in resumed if state.phase is Phase.WAITING]
            now, ids = self._clock.now(), self._operations.ids
            sources = SourceHistory(view, sealer, read_history(view, rollout.app))
            at_once = replaced_at_once(view, sources, waiting, now, ids)
        for planned, state in resumed:
            step = replace(planned, is_at_once=planned.spec.name in at_once)
            service = ServiceRollout(step, view, writer, self._clock, timeout)
            service.resume(state, gate, holds=rollout.services[step.spec.name].holds)
            services.append(service)
        return ServiceGroup(view, writer, self._clock, services)

    def _with_progress(self, stored: AppRollout) -> AppRollout:
        if (group := self._group) is None:
            return stored
        steps = {
            name: replace(step, now=_to_store(step.now, group.services[name].state))
            for name, step in stored.services.items()
        }
        notices = (notice for service in group.services.values() for notice in service.notices)
        return replace(
            stored,
            services=steps,
            notices=tuple(dict.fromkeys((*stored.notices, *notices))),
            is_held=group.is_held,
        )

    async def _finish(self, group: ServiceGroup) -> None:
        phases = {name: service.phase for name, service in group.services.items()}
        has_failed = Phase.FAILED in phases.values()
        steps = (self._writer.stored() or self._rollout).services.items()
        if deployed := {n for n, s in steps if s.resets_edits and phases[n] is Phase.SUCCEEDED}:
            records = AppRecords(self._operations, self._clock, self._rollout.app)
            await records.forget_edits(deployed, {name for name, s in steps if s.keeps_scale})
        # The admin who added a git source has agreed that its deploys turn the ingress on.
        with acting_as(SHOAL if is_from_git(caller := self._rollout.caller) else caller):
            check = None if has_failed else await self._checked(group)

        def ended(view: View, stored: AppRollout) -> AppRollout:
            stored = self._with_progress(stored)
            result = result_of(view, stored, self._writer.version())
            result = replace(result, enabled_ingress=self._enabled_ingress)
            return check.applied_to(stored, result) if check else replace(stored, result=result)

        unanswered = frozenset(check.unanswered if check else ())
        state = VersionState.FAILED if has_failed or unanswered else VersionState.DEPLOYED
        await self._writer.finish(state, ended, unanswered, check.record if check else None)
        _log.info("deploy ended", app=self._rollout.app, state=state.value)

    async def _checked(self, group: ServiceGroup) -> ResponseCheck:
        """Check that the services respond, and store the progress if that takes a while."""
        await self._enable_ingress(group)
        writer = self._writer
        check = ResponseCheck(self._operations, writer.stored() or self._rollout)
        try:
            async with asyncio.TaskGroup() as tasks:
                work = check.run(writer.version().source, is_ingress_new=self._enabled_ingress)
                running, saved = tasks.create_task(work, name="response check"), None
                await asyncio.wait([running], timeout=REST_SECONDS)
                while not running.done():
                    await self._operations.barrier.wait()  # a partition fails probes too
                    writer.check_current()
                    if saved != check.record:
                        saved = check.record
                        await writer.save(self._with_progress, saved)
                    pause = max(POLL_SECONDS, len(group.services) / _SAVED_PER_SECOND)
                    await asyncio.wait([running], timeout=pause)
        except ExceptionGroup as errors:
            raise first_of(errors) from None
        return check

    async def _enable_ingress(self, group: ServiceGroup) -> None:
        """Turn the ingress on for the cluster's first domain."""
        email = (self._writer.stored() or self._rollout).ingress_email
        steps = (service.step for service in group.services.values() if not service.is_removal)
        if email is None or not any(DOMAIN_LABEL in step.spec.labels for step in steps):
            return
        if self._enabled_ingress or not self._memory.all_keyed(IngressSettings):
            try:
                self._enabled_ingress = True  # it takes two writes, which a retry completes
                await self._operations.ingress.turn_on(IngressSpec(email=email))
            except Unavailable:
                raise
            except ClusterError as error:  # the check tries again, and reports this
                self._enabled_ingress = False
                _log.warning("ingress not enabled", app=self._rollout.app, reason=str(error))

    async def _stop(self, reason: str) -> None:
        result = stopped(self._rollout.app, reason)
        _log.info("deploy ended", app=self._rollout.app, summary=result.summary)
        await self._writer.save(lambda s: replace(self._with_progress(s), result=result))


def _to_store(stored: StepState, current: StepState) -> StepState:
    """Keep the stored state if only a detail has changed that needs no write."""
    is_same = current.phase in _MOVING and replace(current, detail=stored.detail) == stored
    return stored if is_same else current
