"""Starts or restarts the services of an app in their `depends_on` order. Adds no version."""

import asyncio
from collections.abc import Collection, Iterator, Mapping
from datetime import timedelta
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.apps.api_views.app import app_status
from manager.apps.api_views.canaries import ended_hold_notices
from manager.apps.api_views.first_starts import interruption_warnings
from manager.apps.commands.ended_choice import EndedChoice, choose_ended
from manager.apps.commands.restart_scope import RestartScope
from manager.apps.history.history_store import read_history
from manager.apps.intents.selection import dependencies, for_running_release, named_services
from manager.apps.plan.order.planning import update_downtime
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.rollout.first_starts import not_ready, overdue_failures
from manager.apps.rollout.lifecycle.ending import Ending, unanswered
from manager.apps.rollout.lifecycle.ownership import Ownership, new_command, taken_over
from manager.apps.rollout.lifecycle.start_writer import StartWriter
from manager.apps.rollout.member_turns import member_groups
from manager.apps.rollout.reporting.progress import (
    POLL_SECONDS,
    REST_SECONDS,
    ProgressLines,
    Send,
)
from manager.apps.rollout.reporting.wording import progress_of
from manager.apps.rollout.shell import Shell
from manager.apps.rollout.states import Rollout, first_states
from manager.apps.services.service_specs import with_force_update
from manager.apps.verdict.policy import DEPLOY, FOLLOW, START, Policy
from manager.apps.verdict.watcher import Watcher
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.store_writer import needs_admin
from manager.orchestration.tasks.readiness import readiness_of, update_state
from manager.orchestration.tasks.update_rules import ROLLBACK_STATES
from manager.state.app_policies.role_table import command_for
from manager.state.replicas import is_asleep
from manager.state.running_commands import check_admitted
from manager.state.view import View, is_stopped
from manager.store.tables import tables_of
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import Clock
from shoal.model.api.apps.deploys import DeployEvent, Progress, ServiceFailure, Verdict
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.versions import short_name
from shoal.model.changes import Update
from shoal.model.defaults import is_job, replicas_of
from shoal.model.errors import ClusterError, Unavailable
from shoal.model.formats.wording import first_names
from shoal.model.objects import Service, Task
from shoal.model.rollouts import CommandKind, Phase, StepState
from shoal.model.sidecars import owner_names

_NAMED = 5
_SKIPPED = StepState(phase=Phase.FAILED, state="Skipped", detail="a later command has it")


class _Selection(NamedTuple):
    """The services to start again if they have ended, and the names of those asked for."""

    services: list[Service]
    asked_for: Collection[str]


class Start:
    """One request to start services. With `restarts`, those that run get new tasks."""

    def __init__(
        self,
        operations: ClusterOperations,
        clock: Clock,
        app: str,
        names: Collection[str],
        timeout: timedelta,
        *,
        restarts: bool,
        scope: RestartScope = RestartScope(),  # noqa: B008 - it is frozen
    ) -> None:
        self._operations = operations
        self._memory = view = operations.memory
        self._clock = clock
        self._app = app
        self._names = names
        self._timeout = timeout
        self._scope = scope
        self._kind = kind = CommandKind.RESTART if restarts else CommandKind.START
        needed = _with_dependencies(
            view, app, named_services(view, app, names), scope.followers
        )
        wanted = new_command(operations, clock, kind, needed, names, timeout, scope.followers)
        self._plan(Ownership(operations, app, wanted))
        self._watcher = Watcher(view, replace(FOLLOW, timeout=timeout))
        self._overdue: tuple[ServiceFailure, ...] = ()
        self._unanswered: list[ServiceFailure] = []
        self._subject = ", ".join(f"{app}/{name}" for name in names) or app

    def _plan(self, ownership: Ownership) -> None:
        operations, view, app, names = self._operations, self._memory, self._app, self._names
        restarts, followers = self._kind is CommandKind.RESTART, self._scope.followers
        named = named_services(view, app, names)
        self._named = tuple(named.values())
        needed = _with_dependencies(view, app, named, followers)
        named |= {name: needed[name] for name in followers if name in needed}
        if restarts:
            selection = _restart_selection(view, named, needed)
        else:
            selection = _Selection(list(needed.values()), asked_for=named if names else ())
        is_denied = partial(needs_admin, operations.checks, view)
        self._ended = choose_ended(
            view, *selection, is_denied, restarts=restarts, is_whole_app=not names
        )
        # They had completed before, as certbot does with its port, and may do so again.
        self._may_complete = self._ended.completed - set(named if names else ())
        self._ownership = ownership
        self._writer = StartWriter(
            operations, self._clock, app, ownership, self._ended.completed
        )
        self._steps = steps = {
            step.spec.name: step
            for step in _steps(view, app, named, needed, self._ended, restarts=restarts)
        }
        rollout = Rollout(
            steps=steps,
            groups=member_groups(view, steps),
            timeout=self._timeout,
            began_at=self._clock.now(),
            policy_of=self._policy_of,
            is_followed=self._is_followed,
        )
        self._shell = Shell(
            view, self._clock, self._writer, rollout, first_states(app, rollout)
        )

    async def check(self) -> None:
        """Raise unless the caller may change all of the services."""
        steps = self._steps.values()
        await self._operations.checks.admit(
            [Update(s.before) for s in steps if s.before and s.action is not Action.KEEP]
        )
        check_admitted(self._memory, self._app, self._kind)

    def ended_holds(self) -> Iterator[str]:
        """Yield a notice if the restart ends a held canary or preview."""
        steps = self._steps.values()
        restarted = (s.before for s in steps if s.before and s.action is Action.UPDATE)
        return ended_hold_notices(self._memory, restarted)

    async def downtime(self, ask: AskAgent) -> list[str]:
        """Return a warning for each gap that the restart makes certain."""
        steps = [step for step in self._steps.values() if step.action is not Action.CREATE]
        copy = await asyncio.to_thread(tables_of, self._memory.objects())
        return await update_downtime(copy, steps, ask, self._clock.now(), self._operations.ids)

    async def run(self, send: Send, continued: Ownership | None = None) -> None:
        """Start the services, sending progress events and then the result."""
        error, ownership = "", continued or self._ownership
        try:
            async with ownership.held():
                if self._kind is CommandKind.RESTART:
                    await ownership.note_urls()
                self._plan(ownership)  # an earlier command may have written until now
                await self._carry_out(ProgressLines(send))
        except Unavailable as failure:
            error = f"{failure}; run the command again to continue"
        except ClusterError as failure:
            error = str(failure)
        await send(DeployEvent(verdict=self._verdict(error)))

    async def _carry_out(self, lines: ProgressLines) -> None:
        steps = self._steps.values()
        await lines.show((), (*self.ended_holds(), *self._ended.notices, *self._scope.notices))
        with self._memory.woken_by(Service, Task) as changed:
            while not await self._advance(lines):
                await asyncio.sleep(REST_SECONDS)
                await wait_for_event(changed, POLL_SECONDS)
                changed.clear()
        states = self._shell.states.services.values()
        if all(state.phase is Phase.SUCCEEDED for state in states) and not self._ownership.lost:
            started = [step.spec.name for step in steps if step.action is not Action.KEEP]
            seconds = int(self._timeout.total_seconds())
            ending = Ending(self._app, self._ownership.uid, started, timeout=seconds)
            self._unanswered = await unanswered(
                self._operations, ending, lines, self._ownership.check_current
            )

    def _is_followed(self, name: str) -> bool:
        """Whether another command has written the service, or is going to."""
        step, service = self._steps[name], self._memory.service_named(name)
        is_own = step.action is Action.KEEP or name in self._writer.written
        is_changed = (
            service is not None
            and not is_same_spec(service.spec, step.spec)
            and update_state(service) not in ROLLBACK_STATES  # that is its own failure
        )
        return name in self._ownership.lost or is_changed or not is_own

    def _undone(self) -> dict[str, CommandKind]:
        """Return the services that a later command has taken before their start, or stops."""
        own = self._ownership
        return {
            name: kind
            for name, kind in own.lost.items()
            if name in self._steps
            if kind in (CommandKind.STOP, CommandKind.REMOVAL)
            or (self._steps[name].action is not Action.KEEP and own.is_left(name))
        }

    async def _advance(self, lines: ProgressLines) -> bool:
        """Advance each service by one step. Return whether the request ends."""
        await self._operations.barrier.wait()
        await self._shell.advance()
        states = self._shell.states
        watched = (name for name, s in states.services.items() if s.phase is Phase.WATCHING)
        services = filter(None, map(self._memory.service_named, watched))
        now = self._clock.now()
        looks = [self._watcher.look(service, now) for service in services]
        self._overdue = overdue_failures(self._memory, looks, now)
        for warning in interruption_warnings(self._memory, self._app, now):
            self._watcher.advise(warning)
        skipped = dict.fromkeys(self._undone(), _SKIPPED)
        shown = (
            _progress(self._steps[n], s) for n, s in {**states.services, **skipped}.items()
        )
        await lines.show(shown, self._watcher.new_advice())
        is_open = any(
            name not in skipped and state.phase not in (Phase.SUCCEEDED, Phase.FAILED)
            for name, state in states.services.items()
        )
        return states.is_done or bool(self._overdue) or bool(skipped and not is_open)

    def _verdict(self, error: str) -> Verdict:
        states = {
            short_name(self._steps[n].spec): s for n, s in self._shell.states.services.items()
        }
        failures = tuple(
            s.failure if s.failure.rolled_back else replace(s.failure, outcome="")
            for s in states.values()
            if s.failure
        )
        failures += tuple(self._unanswered)
        undone = {short_name(self._steps[n].spec): by for n, by in self._undone().items()}
        if undone and not error:
            error = taken_over(undone)
        changed = any(step.action is not Action.KEEP for step in self._steps.values())
        if failures and not error:
            error = f"{first_names([failure.service for failure in failures], _NAMED)} failed"
            if skipped := [
                n for n, s in states.items() if s.phase is Phase.FAILED and not s.failure
            ]:
                error += f"; skipped because of that: {first_names(skipped, _NAMED)}"
        if self._overdue and not error:
            error = f"{not_ready(self._overdue)}; run `shoal app start {self._app}` to wait on"
        summary = f"{self._kind.capitalize()}ed {self._subject}"
        if error:
            summary = f"the {self._kind} of {self._subject} has failed: {error}"
        elif not changed:
            summary = f"No changes: {self._subject} {self._why_unchanged()}"
        return Verdict(
            succeeded=not error,
            changed=changed,
            summary=summary,
            status=app_status(self._memory, self._app, self._operations.me),
            failures=(*failures, *self._overdue),
        )

    def _why_unchanged(self) -> str:
        if self._named and all(replicas_of(service.spec) == 0 for service in self._named):
            name = short_name(self._named[0].spec)
            return f"has 0 replicas. To run {name}, use `shoal scale {self._app}/{name}=1`"
        if self._kind is CommandKind.START:
            return "is not stopped"
        if (job := next((s.spec for s in self._named if is_job(s.spec)), None)) is None:
            return "has nothing to restart"
        return (
            "has only jobs, which a restart does not run. To run"
            f" {short_name(job)}, use {command_for('run', job)}"
        )

    def _policy_of(self, service: Service) -> Policy:
        policy = DEPLOY if service.spec.name in self._may_complete else START
        is_followed = self._is_followed(service.spec.name)
        return replace(policy, timeout=self._timeout, follows_updates=is_followed)


def _progress(step: ServiceStep, now: StepState) -> Progress:
    words = {"Updating": "Restarting", "Updated": "Restarted"}
    word = words.get(now.state, now.state) if step.action is Action.UPDATE else now.state
    return progress_of(short_name(step.spec), now.phase, word, now.detail)


def _restart_selection(
    view: View, named: Mapping[str, Service], needed: Mapping[str, Service]
) -> _Selection:
    """Select the services that a restart starts instead of updating them.

    A restart replaces the tasks of the named services anyway, and runs no job. It starts those
    that have ended instead, because an update fails if their work ends again.
    """
    ended = [name for name, service in named.items() if _has_only_ended(view, service, named)]
    services = [
        service
        for name, service in needed.items()
        if is_stopped(view, service) or name not in named or name in ended
    ]
    return _Selection(services, asked_for=ended)


def _follows(service: Service, named: Collection[str]) -> bool:
    return any(owner in named for owner in owner_names(service.spec))


def _has_only_ended(view: View, service: Service, named: Collection[str]) -> bool:
    """Whether no task runs or will be replaced. A sidecar leaves that to its `named` owner."""
    if is_job(service.spec) or _follows(service, named) or is_stopped(view, service):
        return False
    tasks = view.tasks_of_service(service.id)
    found = readiness_of(view, service)
    return bool(found.completed or found.given_up) and all(task.ended for task in tasks)


def _with_dependencies(
    view: View, app: str, named: Collection[str], followers: Collection[str]
) -> dict[str, Service]:
    """Return the named services, their dependencies, and `followers`; dependencies first."""
    services = named_services(view, app, ())
    waits = dependencies(view, app)
    needed = set(named)
    for name in reversed(waits):
        if name in needed:
            needed.update(dependency.service for dependency in waits[name])
    return {name: services[name] for name in waits if name in needed or name in followers}


def _steps(
    view: View,
    app: str,
    named: Collection[str],
    services: Mapping[str, Service],
    ended: EndedChoice,
    *,
    restarts: bool,
) -> Iterator[ServiceStep]:
    """Yield a step for each named service, and for the others that are stopped or have ended.

    Sleeping services are woken. A restart skips jobs, and sidecars that get new tasks with
    their owners anyway.
    """
    actions = {}
    history = read_history(view, app)
    waits = dependencies(view, app)
    for name, service in services.items():
        spec, has_ended = service.spec, name in ended.failed or name in ended.completed
        if has_ended or is_stopped(view, service) or is_asleep(view, service):
            actions[name] = Action.CREATE
        elif name in named and not is_job(spec):
            is_left = _follows(service, named) or replicas_of(spec) == 0
            actions[name] = Action.UPDATE if restarts and not is_left else Action.KEEP
    for name, action in actions.items():
        spec = services[name].spec
        if action is Action.UPDATE:
            spec = with_force_update(spec, spec.task_template.force_update + 1)
        depends_on = tuple(
            for_running_release(history, name, wait)
            for wait in waits[name]
            if wait.service in actions
        )
        yield ServiceStep(
            action=action, spec=spec, before=services[name], depends_on=depends_on
        )
