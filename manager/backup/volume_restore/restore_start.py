"""Starts an app's services on the restored data, in the steps of `shoal app start`."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from datetime import datetime, timedelta
from functools import partial
from typing import override

from msgspec.structs import replace

from manager.apps.compose.app_spec import Condition, in_order
from manager.apps.history.versions import running_rollout
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.rollout.lifecycle.ending import LEFT_TO_ANOTHER, Ending, check_responses
from manager.apps.rollout.reporting.progress import POLL_SECONDS, REST_SECONDS
from manager.apps.rollout.service_stops import starting_again
from manager.apps.rollout.shell import Shell
from manager.apps.rollout.spec_writer import SpecWriter
from manager.apps.rollout.states import Rollout, first_states
from manager.apps.verdict.policy import LONGEST_START, RESTORE, ExitZero, Policy
from manager.apps.verdict.waits import QUIET
from manager.backup.volume_restore.clients import dumped_services, should_run, start_order
from manager.backup.volume_restore.held_back import dependencies_among, volume_users
from manager.backup.volume_restore.initiators import running_again
from manager.backup.volume_restore.start_obstacles import missing_image
from manager.backup.volumes.failed_data import with_verdict
from manager.backup.volumes.job_tools import MAX_MESSAGE, JobTools
from manager.backup.volumes.volume_users import services_using
from manager.cluster_objects.waking import waking
from manager.orchestration.slots.transitions import Order, stop, successor
from manager.orchestration.tasks.new_tasks import TaskMaker
from manager.orchestration.tasks.readiness import readiness_of
from manager.orchestration.updates.rollback_target import has_working_tasks
from manager.state.app_policies.dependencies import all_dependencies, stored_dependencies
from manager.state.app_policies.early_exits import DEPENDENCY_START
from manager.state.app_policies.first_starts import is_starting_slowly
from manager.state.app_policies.restores import check_of
from manager.state.app_policies.roles import Kind, is_reachable, role
from manager.state.app_policies.service_data import ran_before_restore
from manager.state.view import is_stopped
from shoal.common.aio.concurrent import alongside
from shoal.common.aio.waiting import wait_for_event
from shoal.model.api.apps.deploys import ServiceFailure
from shoal.model.apps.versions import app_of
from shoal.model.apps.warnings import Note
from shoal.model.backups.restore_checks import RestoreCheck
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.changes import Change, Update
from shoal.model.errors import FailedPrecondition
from shoal.model.formats.wording import first_names
from shoal.model.ids import TaskID
from shoal.model.objects import Service, Task
from shoal.model.rollouts import OwedUrls, Phase
from shoal.model.sidecars import owner_names
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why

_IMAGE_WAIT = timedelta(seconds=30)
"""A later attempt may find the image, as when the leader loads it from a backup."""
_LISTEN_SECONDS = 10.0
"""How long a started database gets to open its port, since an initiator may try only once."""
_QUIET_START = QUIET + timedelta(seconds=3)
"""By then, the verdict explains a wait."""
_QUIET_PROBES = timedelta(seconds=1)
"""The last service may have been silent for `_QUIET_START` already."""
_NAMED = 10


class _TurnWriter(SpecWriter):
    """Lets the restore start each service whose turn it is. No spec is written."""

    def __init__(
        self, tools: JobTools, app: str, take_turn: Callable[[str], Awaitable[None]]
    ) -> None:
        super().__init__(tools.operations, tools.clock, app)
        self._take_turn = take_turn

    @override
    async def apply(self, step: ServiceStep) -> None:
        await self._take_turn(step.spec.name)


class RestoreStart:
    """Starts and judges the services that mount restored volumes, and the restore's clients.

    A new leader judges all of them again. `show` and `warn` add to the steps of the restore.
    """

    def __init__(
        self,
        tools: JobTools,
        restore: AppRestore,
        show: Callable[[str], Awaitable[None]],
        warn: Callable[[Sequence[str]], Awaitable[None]],
    ) -> None:
        self._tools = tools
        self._view = view = tools.memory
        self._restore = restore
        self._add_step = show
        self._shown_at = tools.clock.now()
        self._add_warnings = warn
        self._shown = set(restore.steps)
        check, dumped = check_of(view, restore), dumped_services(view, restore.volumes)
        self._initiators = check.initiators if check is not None else ()
        self._clients = check.clients if check is not None else ()
        self._held_back = check.held_back if check is not None else ()
        self._used = start_order(view, restore.app, self._initiators, dumped)
        names = {*volume_users(view, restore), *self._clients, *self._initiators}
        services = {name: service for name in sorted(names) if (service := self._service(name))}
        started = (*check.started, *self._initiators) if check is not None else names
        self._seeds = [
            name
            for name, service in services.items()
            if name not in started and self._may_be_failed_seed(service)
        ]
        self._names = [name for name in services if name not in self._seeds]
        self._watched_since: dict[str, datetime] = {}
        self._explained = set[str]()
        rollout = Rollout(
            steps={step.spec.name: step for step in self._steps(services)},
            groups=(),
            timeout=timedelta(),
            began_at=tools.clock.now(),
            policy_of=self._policy_of,
            only_starts=True,
        )
        states = first_states(restore.app, rollout)
        states = replace(states, timers=replace(states.timers, taken_over_at=rollout.began_at))
        writer = _TurnWriter(tools, restore.app, self._take_turn)
        self._shell = Shell(view, tools.clock, writer, rollout, states)

    def _steps(self, services: Mapping[str, Service]) -> Iterator[ServiceStep]:
        waits = {name: self._conditions(name) for name in self._names}
        for name, depends_on in in_order(self._names, waits).items():
            service = services[name]
            yield ServiceStep(
                action=Action.CREATE, spec=service.spec, before=service, depends_on=depends_on
            )

    def _conditions(self, name: str) -> dict[str, str]:
        """Return the service's `depends_on`, with the services that it is found to use.

        A held-back service starts as `depends_on` says. Any other has its turn once the
        services that it uses work, which is what a rollout takes `COMPLETED` for. An initiator
        waits only for the start of members that need it.
        """
        stored = stored_dependencies(self._view, self._restore.app)
        conditions = dependencies_among(stored, name, self._names)
        if name in self._initiators:
            for other in set(self._used.get(name, ())).intersection(self._names):
                if other not in self._initiators and name not in all_dependencies(
                    stored, other
                ):
                    conditions[other] = Condition.STARTED
        if name not in self._held_back:
            conditions |= dict.fromkeys(self._awaited_by(name), Condition.COMPLETED)
        return conditions

    def _policy_of(self, service: Service) -> Policy:
        """A client may exit while the services that it uses start, and a while longer."""
        name, grace = service.spec.name, timedelta()
        awaited, is_initiator = self._awaited_by(name), name in self._initiators
        if not awaited.isdisjoint(self._in_phase(Phase.WATCHING)):
            grace = LONGEST_START
        elif missing_image(self._view, service, self._restore.created_at):
            grace = _IMAGE_WAIT
        elif awaited or is_initiator:
            grace = DEPENDENCY_START
        return replace(
            RESTORE,
            exit_zero=ExitZero.IS_AWAITED if is_initiator else RESTORE.exit_zero,
            may_all_wait=lambda: name in self._clients,
            grace=grace,
        )

    def _in_phase(self, phase: Phase) -> list[str]:
        return [n for n, state in self._shell.states.services.items() if state.phase is phase]

    @property
    def _failed(self) -> set[str]:
        return {name for name, state in self._shell.states.services.items() if state.failure}

    async def run(self) -> None:
        """Raise `FailedPrecondition` unless the app works."""
        for name in self._seeds:
            await self._warn(
                f"service {name} had failed before the restore, and is not started: see"
                " `shoal app start`"
            )
        with self._view.woken_by(Service, Task) as changed:
            while await self._advance():
                await asyncio.sleep(REST_SECONDS)
                await wait_for_event(changed, POLL_SECONDS)
                changed.clear()
        states = self._shell.states.services
        failures = [self._failure(n, s.failure) for n, s in states.items() if s.failure]
        left = [name for name in self._names if name not in self._watched_since]
        await self._record(self._with_failed_users)
        if not (failures := failures or await self._unanswered()):
            await self._record(lambda check: replace(check, servers=()))
            return
        kept = tuple(replace(f, message=f.message[:MAX_MESSAGE]) for f in failures[:_NAMED])
        await self._record(lambda check: replace(check, failures=kept))
        if stale := [name for name in left if name in self._clients]:
            await self._warn(
                "these services were not restarted, and may need `shoal app restart` once the"
                f" others work: {first_names(stale, _NAMED)}"
            )
        reasons = "; ".join(f"{failure.service}: {failure.message}" for failure in kept)
        raise FailedPrecondition(f"not all services work after the restore: {reasons}")

    async def _advance(self) -> bool:
        """Take a step, and show what takes long. Return whether to go on."""
        await self._shell.advance()
        states, now = self._shell.states, self._tools.clock.now()
        await self._warn(*states.notices)
        watched = self._in_phase(Phase.WATCHING)
        is_quiet = now >= self._shown_at + _QUIET_START
        for name in watched:
            service, detail = self._service(name), states.services[name].detail[:MAX_MESSAGE]
            if service and (
                missing := missing_image(self._view, service, self._restore.created_at)
            ):
                await self._warn(missing)
                self._explained.add(name)
            if name not in self._explained and is_quiet:
                self._explained.add(name)
                await self._show(f"Waiting for {name}: {detail}")
        is_in_vain = bool(watched) and all(map(self._waits_in_vain, watched))
        return not (states.is_done or is_in_vain)

    def _with_failed_users(self, check: RestoreCheck) -> RestoreCheck:
        for volume in self._restore.volumes:
            users = (service.spec.name for service in services_using(self._view, volume.volume))
            check = with_verdict(check, volume, self._failed.intersection(users))
        return check

    def _service(self, name: str) -> Service | None:
        """Return a service, unless a user has stopped or removed it."""
        service = self._view.service_named(name)
        check = check_of(self._view, self._restore)
        if check is not None and name in check.held_back and name not in check.started:
            return service
        if service is not None and name in self._initiators:
            return None if is_stopped(self._view, service) else service
        return service if service is not None and should_run(self._view, service) else None

    def _started(self) -> Sequence[str]:
        check = check_of(self._view, self._restore)
        return check.started if check is not None else ()

    def _awaited_by(self, name: str) -> set[str]:
        """Services that use each other have their turn together."""
        others = set(self._used.get(name, ())).intersection(self._names)
        return {other for other in others if name not in self._used.get(other, ())}

    async def _take_turn(self, name: str) -> None:
        if check_of(self._view, self._restore) is not None and name not in self._started():
            await (self._initiate(name) if name in self._initiators else self._start(name))
        self._watched_since[name] = self._tools.clock.now()

    async def _initiate(self, name: str) -> None:
        """Run a job again; a database that has only started first gets time to listen."""
        awaited = self._shell.rollout.steps[name].depends_on
        if any(wait.condition is Condition.STARTED for wait in awaited):
            await self._show(f"Waiting {_LISTEN_SECONDS:.0f} s for the databases of {name}")
            await asyncio.sleep(_LISTEN_SECONDS)
        await self._show(f"Running {name} again")
        await self._tools.commit.write_decided("restore", partial(self._rerunning, name))

    def _rerunning(self, name: str) -> Sequence[Change]:
        """One write, so that a new leader neither repeats nor skips the run."""
        check, job = check_of(self._view, self._restore), self._service(name)
        if job is None or check is None or name in check.started:
            return ()
        now, ids = self._tools.clock.now(), self._tools.operations.ids
        noted = Update(replace(check, started=(*check.started, name)))
        return *running_again(self._view, job, now, ids), noted

    def _waits_in_vain(self, name: str) -> bool:
        """Whether a job's database has failed, or a database's job. Both get time to fail."""
        failed = self._failed.intersection(self._used.get(name, ()))
        is_late = self._tools.clock.now() > self._watched_since[name] + DEPENDENCY_START
        return is_late and bool(failed) and not {name, *failed}.isdisjoint(self._initiators)

    async def _start(self, name: str) -> None:
        """Restart a client, end the stop of a held-back service, and fill ended slots."""
        if (service := self._service(name)) is None:
            return
        write, tasks = self._tools.commit.write_decided, readiness_of(self._view, service)
        follows_owner = not set(owner_names(service.spec)).isdisjoint(self._names)
        if name in self._clients and tasks.desired and not follows_owner:
            await self._show(f"Restarting {name}")
            for task in (*tasks.running, *tasks.coming):
                await write("restore", partial(self._replacing, name, task.id))
        await write("restore", partial(self._filling, name))
        await write("restore", partial(self._waking, service))
        await self._record(lambda check: replace(check, started=(*check.started, name)))

    def _may_be_failed_seed(self, service: Service) -> bool:
        view, ended = self._view, readiness_of(self._view, service).given_up
        if role(view, service).kind is Kind.SERVER or has_working_tasks(view, service):
            return False
        return any(task.reported_at < self._restore.created_at for task in ended)

    def _replacing(self, name: str, identity: TaskID) -> Sequence[Change]:
        """The spec stays, so no version is recorded, and no failure rolls anything back."""
        service, task = self._service(name), self._view.task(identity)
        if service is None or task is None or not task.wanted:
            return ()
        if task.status.state not in (TaskState.STARTING, TaskState.RUNNING):
            return ()
        tools, reason = self._tools, "a service that it uses was restored"
        make = TaskMaker(self._view, service, tools.clock.now(), tools.operations.ids)
        return *stop([task], reason, make.now), successor(make, task, Order.STOP_FIRST, reason)

    def _filling(self, name: str) -> Sequence[Change]:
        """The restart policy may have given up on the replaced data."""
        if (service := self._service(name)) is None:
            return ()
        now, ids = self._tools.clock.now(), self._tools.operations.ids
        must_run = ran_before_restore(self._view, service)
        return starting_again(self._view, service, now, ids, completed=must_run)

    def _waking(self, service: Service) -> Sequence[Change]:
        now = self._tools.clock.now()
        return waking(self._view, service.id, "its app was restored", now).changes

    def _failure(self, name: str, failure: ServiceFailure) -> ServiceFailure:
        view, service = self._view, self._view.service_named(name)
        is_own = service is not None and app_of(service.spec.labels) == self._restore.app
        missing = service and missing_image(view, service, self._restore.created_at)
        task = view.task(TaskID(failure.task_id))
        keeps_starting = task is not None and is_starting_slowly(view, task)
        return replace(
            failure,
            service=failure.service if is_own else name,
            message=missing or failure.message,
            outcome="It keeps starting, and may still get ready." if keeps_starting else "",
        )

    async def _unanswered(self) -> list[ServiceFailure]:
        """Probe the services' URLs and ports, unless a later deploy is going to."""
        view, app = self._view, self._restore.app
        check, rollout = check_of(view, self._restore), running_rollout(view, app)
        if check is None:
            return []
        if rollout is not None and not rollout.is_held:
            await self._warn(*[LEFT_TO_ANOTHER] * bool(check.working_urls))
            return []
        servers = (name for name in self._names if name not in self._initiators)
        own = list(filter(None, (self._service(n) for n in servers if n in self._used)))
        names = [service.spec.name for service in own]
        ending = Ending(app, "", names, OwedUrls(working=check.working_urls))
        async with alongside(self._explain_probes(own)):
            failures, warnings = await check_responses(self._tools.operations, ending)
        await self._warn(*warnings)
        return failures

    async def _explain_probes(self, services: Sequence[Service]) -> None:
        await asyncio.sleep(_QUIET_PROBES.total_seconds())
        names = [service.spec.name for service in services if is_reachable(service.spec)]
        subject = first_names(names, _NAMED) if names else self._restore.app
        await self._show(f"Waiting for the URLs and ports of {subject}")

    async def _record(self, change: Callable[[RestoreCheck], RestoreCheck]) -> None:
        def decide() -> list[Change]:
            check = check_of(self._view, self._restore)
            return [Update(change(check))] if check is not None else []

        await self._tools.commit.write_decided("restore", decide)

    async def _show(self, step: str) -> None:
        self._shown_at = self._tools.clock.now()
        await self._add_step(step)

    async def _warn(self, *notes: Note) -> None:
        for text in (note if isinstance(note, str) else note.message for note in notes):
            if (step := Why.WARNING(detail=text).text) not in self._shown:
                self._shown.add(step)
                await self._add_warnings((text,))
