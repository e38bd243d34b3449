"""Runs a planned deploy to completion and streams its progress to the client."""

import asyncio
from collections.abc import Awaitable, Callable
from datetime import timedelta

import structlog

from manager.agents.node_queries import AskAgent
from manager.apps.address_budget import AddressBudget
from manager.apps.app_records import AppRecords
from manager.apps.app_writer import AppWriter
from manager.apps.bind_notices import left_out_notices
from manager.apps.bind_volumes import bind_volumes
from manager.apps.image_volumes import image_volume_notices
from manager.apps.planner import Action, DeployPlan
from manager.apps.seed_states import volume_states
from manager.apps.service_rollout import Phase, ServiceRollout
from manager.apps.service_specs import has_open_replicas
from manager.apps.service_watch import Trouble
from manager.apps.status import app_status
from manager.apps.stop_notices import stopped_in
from manager.apps.target import Target
from manager.apps.versions import kept_versions
from manager.control.operations import Operations
from manager.ingress.traefik_service import proxy_service
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import Clock, monotonic
from shoal.model.api.apps import KEEP_ALIVE_SECONDS, DeployEvent, Progress, Verdict
from shoal.model.apps.versions import VersionState
from shoal.model.errors import Conflict, Unavailable
from shoal.model.formats.wording import first_names
from shoal.model.ingress.routes import certificate_names
from shoal.model.objects import Service, Task

_log = structlog.get_logger(__name__)

Send = Callable[[DeployEvent], Awaitable[None]]

STORE_SECONDS = 60.0
"""How long a deploy waits for an unavailable store."""
_NAMED = 5
_SEED_STATE_SECONDS = 5.0
_POLL_SECONDS = 0.5
_REST_SECONDS = 0.05
"""The minimum polling interval: a busy cluster changes constantly."""


class Rollout:
    """Rolls out a deploy's services, after its other objects and version are written."""

    def __init__(
        self,
        operations: Operations,
        clock: Clock,
        target: Target,
        plan: DeployPlan,
        timeout: timedelta,
        ask_agent: AskAgent,
    ) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._target = target
        self._plan = plan
        self._ask_agent = ask_agent
        self._app = plan.version.app
        self._writer = AppWriter(operations, clock, plan.version, starts=not target.is_edit)
        self._starts = not target.is_edit and bool(stopped_in(self._memory, plan))
        self._services = {
            step.spec.name: ServiceRollout(step, self._memory, self._writer, clock, timeout)
            for step in plan.services
        }
        self._shown: dict[str, Progress] = {}
        self._sent_at = monotonic()
        served = self._memory.services_of_app(self._app) if proxy_service(self._memory) else ()
        names = {name for service in served for name in certificate_names(service.spec)}
        self._known_domains = tuple(sorted(names))

    @property
    def names(self) -> list[str]:
        """The keys of the services that it writes or watches."""
        return [service.name for service in self._services.values()]

    @property
    def version(self) -> int:
        return self._plan.version.number

    @property
    def notices(self) -> tuple[str, ...]:
        return (*self._plan.notices, *(risk.warning for risk in self._plan.risks))

    async def run(self, send: Send) -> None:
        """Run the deploy, sending progress events and then the result."""
        for notice in self.notices:
            await send(DeployEvent(notice=notice))
        for step in self._plan.objects:
            if step.changes:
                state = "Created" if step.action is Action.CREATE else "Updated"
                progress = Progress(kind=step.kind, name=step.name, state=state, done=True)
                await send(DeployEvent(progress=progress))
        stopped = ""
        try:
            await self._follow(send)
        except Conflict as error:
            stopped = str(error)
        except Unavailable as error:
            stopped = f"{error}; run the command again to continue"
        verdict = self._verdict(stopped)
        _log.info("deploy ended", app=self._app, summary=verdict.summary)
        for notice in await image_volume_notices(self._memory, self._services, self._ask_agent):
            await send(DeployEvent(notice=notice))
        for notice in await self._left_out_notices():
            await send(DeployEvent(notice=notice))
        await send(DeployEvent(verdict=verdict))

    async def _left_out_notices(self) -> list[str]:
        steps = (step for step in self._plan.services if step.action is not Action.KEEP)
        volumes = bind_volumes(step.spec for step in steps if step.action is not Action.REMOVE)
        states = await volume_states(
            self._memory, volumes.values(), self._ask_agent, _SEED_STATE_SECONDS
        )
        return [
            notice
            for path, volume in volumes.items()
            for notice in left_out_notices(path, volume, states[volume])
        ]

    async def _follow(self, send: Send) -> None:
        answered_at = monotonic()
        with self._memory.woken_by(Service, Task) as changed:
            while True:
                changed.clear()
                try:
                    if await self._advance(send):
                        return
                    answered_at = monotonic()
                except Unavailable:
                    if monotonic() > answered_at + STORE_SECONDS:
                        raise
                    await send(DeployEvent())
                await asyncio.sleep(_REST_SECONDS)
                await wait_for_event(changed, _POLL_SECONDS)

    async def _advance(self, send: Send) -> bool:
        """Advance each service by one step. Return whether the deploy has finished."""
        # a partitioned manager must not decide the outcome
        await self._operations.barrier.wait()
        services = self._services.values()
        before = [service.phase for service in services]
        watched = (service.step for service in services if service.phase is Phase.WATCHING)
        budget = AddressBudget(self._memory, watched)
        for current in services:
            self._writer.check_current()
            # A renamed service must not open its volumes while the old service is running.
            if (
                current.phase is not Phase.WAITING
                or current.is_removal
                or not self._is_removing()
            ):
                await current.advance(self._services, budget)
            await self._report(current.progress, send)
            while current.notices:
                await send(DeployEvent(notice=current.notices.pop(0)))
        phases = [service.phase for service in services]
        if Phase.WATCHING in phases or Phase.REMOVING in phases:
            return False
        if Phase.WAITING in phases:
            for rollout in services:
                if phases == before and rollout.phase is Phase.WAITING and rollout.refusal:
                    rollout.fail(Trouble(rollout.refusal))
            return False
        if self._plan.is_last_version:
            has_failed = Phase.FAILED in phases
            await self._writer.finish(
                VersionState.FAILED if has_failed else VersionState.DEPLOYED
            )
        if not (self._target.is_edit or self._target.restores):
            await self._forget_edits()
        return True

    async def _forget_edits(self) -> None:
        """Clear the manual edits of services that now match the project."""
        deployed = {
            name for name, service in self._services.items() if service.phase is Phase.SUCCEEDED
        } - self._target.reseeded
        wanted = self._target.app.services.items()
        unscaled = {name for name, service in wanted if has_open_replicas(service.spec)}
        records = AppRecords(self._operations, self._clock, self._app)
        await records.forget_edits(deployed, unscaled)

    def _is_removing(self) -> bool:
        return any(
            service.is_removal and not service.progress.done
            for service in self._services.values()
        )

    async def _report(self, progress: Progress, send: Send) -> None:
        is_new = self._shown.get(progress.name) != progress
        if is_new or monotonic() > self._sent_at + KEEP_ALIVE_SECONDS / 2:
            self._shown[progress.name], self._sent_at = progress, monotonic()
            await send(DeployEvent(progress=progress if is_new else None))

    def _verdict(self, stopped: str) -> Verdict:
        status = app_status(self._memory, self._app, self._operations.me)
        failures = tuple(
            service.failure
            for service in self._services.values()
            if service.failure is not None
        )
        changed = (
            self._plan.version.state is VersionState.UNFINISHED
            or any(step.changes for step in self._plan.objects)
            or any(step.action is not Action.KEEP for step in self._plan.services)
        )
        number = status.version or self._plan.version.number
        if stopped:
            summary = f"the deploy of {self._app} has stopped: {stopped}"
        elif failures:
            names = first_names([failure.service for failure in failures], _NAMED)
            summary = f"deployment of {self._app} failed: {names} failed"
            summary += self._current_state(status.version)
        elif changed:
            restores = self._plan.version.restores
            summary = f"Deployed {self._app} version {number}"
            summary += f" (rollback to version {restores})" if restores else ""
        elif self._starts:
            summary = f"Started {self._app}, which is at version {number}"
        else:
            summary = f"No changes: {self._app} is at version {number}"
        return Verdict(
            succeeded=not stopped and not failures,
            changed=changed,
            summary=summary,
            status=status,
            failures=failures,
            known_domains=self._known_domains,
        )

    def _current_state(self, current: int) -> str:
        skipped = [
            service.name
            for service in self._services.values()
            if service.phase is Phase.FAILED and service.failure is None
        ]
        text = (
            f"; not deployed because of that: {first_names(skipped, _NAMED)}" if skipped else ""
        )
        versions = kept_versions(self._memory, self._app)
        good = [
            version.number for version in versions if version.state is VersionState.DEPLOYED
        ]
        if current in good:
            return f"{text}; the app is at version {current}"
        if good and self._target.change is None:  # a rollback would keep the new settings
            return f"{text}; `shoal rollback {self._app} {good[-1]}` undoes the whole deploy"
        return text
