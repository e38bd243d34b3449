"""Starts an app's services on the restored data, and judges them as a deploy does."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from datetime import datetime, timedelta
from functools import partial

from msgspec.structs import replace

from manager.apps.history.versions import running_rollout
from manager.apps.rollout.reporting.wording import failure_of, task_detail
from manager.apps.rollout.response_check import silent_services
from manager.apps.rollout.service_stops import starting_again
from manager.apps.rollout.slow_starts import SlowStartWatch
from manager.apps.services.alarm import Alarm
from manager.apps.services.service_watch import (
    Look,
    blaming,
    look_at,
    new_watch,
    without_paused_update,
)
from manager.apps.services.waiting_notices import waiting_warnings
from manager.backup.volume_restore.clients import dumped_services, should_run, start_order
from manager.backup.volume_restore.initiators import running_again
from manager.backup.volume_restore.restore_requests import check_of
from manager.backup.volume_restore.start_obstacles import missing_image
from manager.backup.volumes.job_tools import MAX_MESSAGE, JobTools
from manager.backup.volumes.volume_users import services_using
from manager.operations.waking import waking
from manager.orchestration.tasks.new_tasks import TaskMaker
from manager.orchestration.tasks.readiness import readiness_of, waiting_of
from manager.orchestration.tasks.slots import slot_key_of
from manager.orchestration.updates.rollback_target import has_working_tasks
from manager.state.lifecycle.early_exits import DEPENDENCY_START
from manager.state.lifecycle.ended_services import is_server
from manager.state.lifecycle.one_shots import is_restored_server
from manager.state.view import is_stopped
from shoal.common.aio.concurrent import run_all
from shoal.model.api.apps.deploys import ServiceFailure
from shoal.model.apps.versions import app_of, short_name
from shoal.model.backups.restore_checks import RestoreCheck
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.changes import Change, Update
from shoal.model.errors import FailedPrecondition
from shoal.model.formats.wording import first_names
from shoal.model.ids import TaskID
from shoal.model.objects import Service
from shoal.model.rollouts import Trouble, Watch
from shoal.model.sidecars import owner_names
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why

_IMAGE_WAIT = timedelta(seconds=30)
"""A later attempt may find the image, as when the leader loads it from a backup."""
_QUIET_START = timedelta(seconds=30)
_LONGEST_START = timedelta(minutes=30)
"""The app has no backups while its restore runs, so even a health check must end."""
_LISTEN_SECONDS = 10.0
"""How long a started database gets to open its port, since an initiator may try only once."""
_POLL_SECONDS = 0.5
_NAMED = 10


class RestoreVerdict:
    """Judges the services that mount restored volumes, and the restore's clients.

    Each has its turn once the services that it uses work. A new leader judges all of them
    again. `show` and `warn` add to the steps of the restore.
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
        self._show = show
        self._add_warnings = warn
        self._shown = set(restore.steps)
        self._writing = asyncio.Lock()
        self._began_at = tools.clock.now()
        self._slow_starts = SlowStartWatch(view)
        self._failed = set[str]()
        check, dumped = check_of(view, restore), dumped_services(view, restore.volumes)
        self._initiators = check.initiators if check is not None else ()
        self._used = start_order(view, restore.app, self._initiators, dumped)
        users = (s.spec.name for v in restore.volumes for s in services_using(view, v.volume))
        self._clients = check.clients if check is not None else ()
        self._names = sorted(filter(self._service, {*users, *self._clients, *self._initiators}))

    async def run(self) -> None:
        """Raise `FailedPrecondition` unless the app works."""
        left, failures = list(self._names), list[ServiceFailure]()
        while left and not failures:
            due = [name for name in left if self._awaited_by(name).isdisjoint(left)]
            left = [name for name in left if name not in due]
            started = [
                name for name in due if name in self._initiators or await self._start(name)
            ]
            failures += filter(None, await run_all(map(self._take_turn, started)))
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

    def _with_failed_users(self, check: RestoreCheck) -> RestoreCheck:
        by_volume = dict(check.failed_on)
        for volume in self._restore.volumes:
            users = (service.spec.name for service in services_using(self._view, volume.volume))
            by_volume[volume.name] = tuple(sorted(self._failed.intersection(users)))
        return replace(check, failed_on={name: own for name, own in by_volume.items() if own})

    def _service(self, name: str) -> Service | None:
        """Return a service, unless a user has stopped or removed it."""
        service = self._view.service_named(name)
        if service is not None and name in self._initiators:
            return None if is_stopped(self._view, service) else service
        return service if service is not None and should_run(self._view, service) else None

    def _awaited_by(self, name: str) -> set[str]:
        """Services that use each other have their turn together."""
        others = set(self._used.get(name, ())).intersection(self._names)
        return {other for other in others if name not in self._used.get(other, ())}

    async def _take_turn(self, name: str) -> ServiceFailure | None:
        if name in self._initiators and not await self._initiate(name):
            return None
        if failure := await self._judge(name):
            self._failed.add(name)
        return failure

    async def _initiate(self, name: str) -> bool:
        """Run a job again once its databases have started. Return False if one has failed."""
        check = check_of(self._view, self._restore)
        if check is None or name in check.started:
            return True
        starting = set(self._used.get(name, ())).intersection(self._names)
        starting.difference_update(self._awaited_by(name), self._initiators)
        if starting:
            end = self._tools.clock.now() + _LONGEST_START
            while not self._failed and self._tools.clock.now() < end:
                services = filter(None, map(self._service, starting))
                if all(readiness_of(self._view, service).has_started for service in services):
                    break
                await asyncio.sleep(_POLL_SECONDS)
            await asyncio.sleep(_LISTEN_SECONDS)
        if not self._failed.isdisjoint(starting):
            return False
        await self._note(f"Running {name} again")
        await self._tools.commit.write_decided("restore", partial(self._rerunning, name))
        return True

    def _rerunning(self, name: str) -> Sequence[Change]:
        """One write, so that a new leader neither repeats nor skips the run."""
        check, job = check_of(self._view, self._restore), self._service(name)
        if job is None or check is None or name in check.started:
            return ()
        now, ids = self._tools.clock.now(), self._tools.operations.ids
        noted = Update(replace(check, started=(*check.started, name)))
        return *running_again(self._view, job, now, ids), noted

    def _waits_in_vain(self, name: str, since: datetime) -> bool:
        """Whether a job's database has failed, or a database's job. Both get time to fail."""
        failed = self._failed.intersection(self._used.get(name, ()))
        is_late = self._tools.clock.now() > since + DEPENDENCY_START
        return is_late and bool(failed) and not {name, *failed}.isdisjoint(self._initiators)

    async def _start(self, name: str) -> bool:
        """Restart a client, and fill ended slots. Return whether the service is judged."""
        check, service = check_of(self._view, self._restore), self._service(name)
        if service is None or check is None or name in check.started:
            return True
        if self._may_be_failed_seed(service):
            await self._warn(
                f"service {name} had failed before the restore, and is not started: see"
                " `shoal app start`"
            )
            return False
        write, tasks = self._tools.commit.write_decided, readiness_of(self._view, service)
        follows_owner = not set(owner_names(service.spec)).isdisjoint(self._names)
        if name in self._clients and tasks.desired and not follows_owner:
            await self._note(f"Restarting {name}")
            for task in (*tasks.running, *tasks.coming):
                await write("restore", partial(self._replacing, name, task.id))
        await write("restore", partial(self._filling, name))
        await write("restore", partial(self._waking, service))
        await self._record(lambda check: replace(check, started=(*check.started, name)))
        return True

    def _may_be_failed_seed(self, service: Service) -> bool:
        view, ended = self._view, readiness_of(self._view, service).given_up
        if is_server(view, service) or has_working_tasks(view, service):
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
        return make.stop(task, reason), make.create(slot_key_of(task), task, reason=reason)

    def _filling(self, name: str) -> Sequence[Change]:
        """The restart policy may have given up on the replaced data."""
        if (service := self._service(name)) is None:
            return ()
        now, ids = self._tools.clock.now(), self._tools.operations.ids
        must_run = is_restored_server(self._view, service)
        return starting_again(self._view, service, now, ids, completed=must_run)

    def _waking(self, service: Service) -> Sequence[Change]:
        now = self._tools.clock.now()
        return waking(self._view, service.id, "its app was restored", now).changes

    async def _judge(self, name: str) -> ServiceFailure | None:
        view, since, is_announced = self._view, self._tools.clock.now(), False
        watches: dict[int, Watch] = {}  # a deploy may bring the fix meanwhile
        while (service := self._service(name)) and not self._waits_in_vain(name, since):
            alarm = Alarm(view, self._tools.clock.now(), self._began_at)
            look = self._look(service, watches.pop(service.spec_version, None), alarm)
            if (ended := look.tasks.completed) and is_restored_server(view, service):
                return self._failure(service, blaming(view, ended[0], "exited with status 0"))
            if look.is_settled and not (name in self._initiators and look.tasks.running):
                await self._warn(*waiting_warnings(view, service, look.tasks.waiting))
                break
            is_client = name in self._initiators or self._awaited_by(name)
            grace = DEPENDENCY_START if is_client else timedelta()
            if missing := missing_image(view, service, self._restore.created_at):
                await self._warn(missing)
                grace = _IMAGE_WAIT
            if (trouble := look.watch.trouble) is None:
                watches[service.spec_version] = look.watch
            elif look.tasks.given_up or alarm.expired(since, grace):
                return self._failure(
                    service, replace(trouble, message=missing or trouble.message)
                )
            if overdue := self._slow_starts.overdue(service, 0, alarm.now):
                return replace(overdue, outcome="It keeps starting, and may still get ready.")
            state = task_detail(look.tasks, service)[:MAX_MESSAGE]
            if alarm.expired(since, _LONGEST_START):
                late = f"not ready after {_LONGEST_START.seconds // 60} minutes ({state})"
                return self._failure(service, Trouble(late))
            if not is_announced and (is_announced := alarm.expired(since, _QUIET_START)):
                await self._note(f"Waiting for {name}: {state}")
            await asyncio.sleep(_POLL_SECONDS)
        return None

    def _look(self, service: Service, watch: Watch | None, alarm: Alarm) -> Look:
        view = self._view
        service = without_paused_update(service)
        waiting = waiting_of(view, service, lambda: service.spec.name in self._clients)
        watch = watch or new_watch(view, service, alarm.now)
        return look_at(view, service, watch, alarm, timedelta(), waiting=waiting)

    def _failure(self, service: Service, trouble: Trouble) -> ServiceFailure:
        is_own = app_of(service.spec.labels) == self._restore.app
        return failure_of(
            short_name(service.spec) if is_own else service.spec.name, trouble, ""
        )

    async def _unanswered(self) -> list[ServiceFailure]:
        """Probe the services' URLs and ports, unless a deploy is going to."""
        view, app = self._view, self._restore.app
        if check_of(view, self._restore) is None or running_rollout(view, app):
            return []
        servers = (name for name in self._names if name not in self._initiators)
        own = (self._service(name) for name in servers if name in self._used)
        return await silent_services(self._tools.operations, list(filter(None, own)))

    async def _record(self, change: Callable[[RestoreCheck], RestoreCheck]) -> None:
        def decide() -> list[Change]:
            check = check_of(self._view, self._restore)
            return [Update(change(check))] if check is not None else []

        await self._tools.commit.write_decided("restore", decide)

    async def _warn(self, *warnings: str) -> None:
        for text in warnings:
            if (step := Why.WARNING(detail=text).text) not in self._shown:
                self._shown.add(step)
                async with self._writing:
                    await self._add_warnings((text,))

    async def _note(self, text: str) -> None:
        async with self._writing:
            await self._show(text)
