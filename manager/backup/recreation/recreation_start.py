"""Starts the held services of a recreated cluster as `shoal app start` does, and judges all.

The progress is in memory. Another manager begins again with the services that are still held.
"""

import asyncio
from collections.abc import Collection, Sequence
from datetime import timedelta
from typing import override

from manager.apps.intents.selection import dependencies
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.rollout.shell import Shell
from manager.apps.rollout.spec_writer import SpecWriter
from manager.apps.rollout.states import Rollout, first_states
from manager.apps.verdict.policy import RECOVERY
from manager.apps.verdict.verdict import ServiceVerdict
from manager.apps.verdict.watcher import Watcher
from manager.backup.recreation.recreation_steps import record_in, startable, starting
from manager.cluster_objects.operations import ClusterOperations
from shoal.common.clock import Clock
from shoal.model.apps.versions import app_of
from shoal.model.changes import Group
from shoal.model.objects import Service
from shoal.model.rollouts import Phase


class _HeldWriter(SpecWriter):
    """Ends the stop of a held service, and leaves all others as they are."""

    @override
    async def apply(self, step: ServiceStep) -> None:
        await self.start([step.spec.name])

    async def start(self, names: Collection[str]) -> None:
        def decide() -> Group:
            view, record = self._memory, record_in(self._memory)
            due = [s for s in startable(view, record, ()) if s.spec.name in names]
            changes = starting(view, record, due, self._clock.now()) if due else ()
            return Group(tuple(changes), "started after the restore")

        await self.commit(decide)


class RecreationStart:
    """One manager's view of the starts. Each request for a start advances them."""

    def __init__(self, operations: ClusterOperations, clock: Clock) -> None:
        self._operations = operations
        self._view = operations.memory
        self._clock = clock
        self._shells: dict[str, Shell] = {}
        self._advancing = asyncio.Lock()
        self._watcher = Watcher(self._view, RECOVERY)

    async def advance(self, except_apps: Sequence[str]) -> None:
        """Start the services whose dependencies are ready, or have failed."""
        async with self._advancing:
            held = startable(self._view, record_in(self._view), except_apps)
            for app in sorted({app_of(service.spec.labels) for service in held}):
                own = [service for service in held if app_of(service.spec.labels) == app]
                await self._advance(app, own)
            left = startable(self._view, record_in(self._view), except_apps)
            apps = {app_of(service.spec.labels) for service in left}
            self._shells = {app: shell for app, shell in self._shells.items() if app in apps}

    async def _advance(self, app: str, held: Sequence[Service]) -> None:
        writer = _HeldWriter(self._operations, self._clock, app)
        names = [service.spec.name for service in held]
        if not app or not any(dependencies(self._view, app)[name] for name in names):
            await writer.start(names)
            return
        shell = self._shells.get(app)
        if shell is None or not set(names) <= self._waiting_in(shell).keys():
            shell = self._shells[app] = self._new_shell(app, writer)
        await shell.advance()

    def _new_shell(self, app: str, writer: _HeldWriter) -> Shell:
        """Steps that keep a service are not skipped after a failure, so each one starts."""
        view, waits = self._view, dependencies(self._view, app)
        steps = {
            name: ServiceStep(
                action=Action.KEEP, spec=service.spec, before=service, depends_on=waits[name]
            )
            for name in waits
            if (service := view.service_named(name)) is not None
        }
        rollout = Rollout(
            steps=steps,
            groups=(),
            timeout=timedelta(),
            began_at=self._clock.now(),
            policy_of=lambda _: RECOVERY,
            only_starts=True,
        )
        return Shell(view, self._clock, writer, rollout, first_states(app, rollout))

    @staticmethod
    def _waiting_in(shell: Shell) -> dict[str, str]:
        states = shell.states.services.items()
        return {name: state.detail for name, state in states if state.phase is Phase.WAITING}

    @property
    def waiting(self) -> dict[str, str]:
        """What each service whose turn has not come waits for, by its full name."""
        shells = self._shells.values()
        return {name: why for shell in shells for name, why in self._waiting_in(shell).items()}

    def judge(self, service: Service) -> ServiceVerdict:
        return self._watcher.look(service, self._clock.now())

    def judge_anew(self) -> None:
        """Forget the exits and waits so far, whose cause may be gone."""
        self._watcher = Watcher(self._view, RECOVERY)
