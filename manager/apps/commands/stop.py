"""Stops the services of an app, each after the services that depend on it."""

from collections.abc import Collection, Iterator
from datetime import timedelta
from functools import partial

from msgspec.structs import replace

from manager.apps.api_views.app import app_status
from manager.apps.api_views.canaries import ended_hold_notices
from manager.apps.intents.selection import dependencies, named_services
from manager.apps.rollout.lifecycle.ownership import Ownership, new_command, taken_over
from manager.apps.rollout.reporting.progress import Send
from manager.apps.rollout.service_stops import has_stopped, stopping
from manager.apps.verdict.waits import QUIET, unconfirmed_stop, wait_for_stop
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.wait_until import wait_until
from manager.orchestration.services.cron_jobs import run_start
from manager.state.app_policies.restores import running_restore
from manager.state.kept_networks import is_kept_in_vain
from manager.state.keyed_changes import delete
from manager.state.running_commands import check_admitted
from manager.state.stop_times import stop_limit
from manager.state.view import is_stopped
from shoal.common.aio.stalls import awake_time
from shoal.common.clock import Clock
from shoal.model.api.apps.deploys import DeployEvent, Progress, Verdict
from shoal.model.api.routes.route import KEEP_ALIVE_SECONDS
from shoal.model.apps.change_order import KeptNetworks
from shoal.model.apps.lifecycle import is_one_off
from shoal.model.apps.versions import app_of, short_name
from shoal.model.apps.warnings import ChangeWarning, Note
from shoal.model.backups.restore_checks import RestoreCheck
from shoal.model.changes import Change, Group, Update
from shoal.model.defaults import is_periodic
from shoal.model.errors import ClusterError
from shoal.model.formats.wording import first_names
from shoal.model.objects import Service
from shoal.model.rollouts import CommandKind

_NAMED = 5
_LOOK_SECONDS = KEEP_ALIVE_SECONDS / 4


class Stop:
    """One request to stop services. With `removes`, it is the first step of a removal."""

    def __init__(
        self,
        operations: ClusterOperations,
        clock: Clock,
        app: str,
        names: Collection[str],
        timeout: timedelta,
        *,
        removes: bool = False,
    ) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._app = app
        self._is_whole_app = not names
        self._timeout = timeout
        self._kind = CommandKind.REMOVAL if removes else CommandKind.STOP
        self._services = named_services(self._memory, app, names)
        wanted = new_command(operations, clock, self._kind, self._services, names, timeout)
        self._ownership = Ownership(operations, app, wanted)
        self._waiting = dict(self._services)
        self._deadlines: dict[str, float] = {}
        self._stopping_since: dict[str, float] = {}
        self._said: set[Progress | str] = set()
        self._late: list[str] = []
        self._has_changed = False
        self._subject = ", ".join(f"{app}/{name}" for name in names) or app

    async def check(self) -> None:
        """Raise unless the caller may stop all of the services."""
        await self._operations.checks.admit([Update(s) for s in self._services.values()])
        check_admitted(self._memory, self._app, self._kind)

    async def run(self, send: Send, continued: Ownership | None = None) -> None:
        """Stop the services, sending progress events and then the result."""
        self._ownership = ownership = continued or self._ownership
        error = ""
        view = self._memory
        if not all(is_stopped(view, service) for service in self._services.values()):
            # Stopping any service ends the app's rollout, and with it each canary.
            for ended in ended_hold_notices(view, view.services_of_app(self._app)):
                await send(DeployEvent.of(ended))
        try:
            async with ownership.held():
                await self._carry_out(send)
        except ClusterError as failure:
            error = f"{failure}; run the command again to continue"
        own = self._services
        lost = {short_name(own[n].spec): by for n, by in ownership.lost.items() if n in own}
        if lost and not error:
            error = taken_over(lost)
        if self._late and not error:
            error = f"tasks of {first_names(self._late, _NAMED)} are still stopping"
        if not error and self._kind is CommandKind.STOP:  # a removal reports that at its end
            tasks = (task for s in own.values() for task in view.tasks_of_service(s.id))
            error = unconfirmed_stop(view, tasks)
        for notice in self._notices():
            await send(DeployEvent.of(notice))
        summary = f"Stopped {self._subject}"
        if error:
            summary = f"{self._subject} has not stopped yet: {error}"
        elif not self._has_changed:
            summary = f"No changes: {self._subject} is stopped"
        status = app_status(self._memory, self._app, self._operations.me)
        verdict = Verdict(
            succeeded=not error, changed=self._has_changed, summary=summary, status=status
        )
        await send(DeployEvent(verdict=verdict))

    async def _carry_out(self, send: Send) -> None:
        if self._kind is CommandKind.STOP:
            await self._ownership.note_urls()
        await self._include_created()
        while self._waiting or self._deadlines:
            await self._advance(send)
            await self._include_created()
        await self._operations.writer.write(self._release_networks)

    async def _include_created(self) -> None:
        """Add the services that an earlier deploy has created since the admission."""
        known = {service.id for service in self._services.values()}
        created = {
            service.spec.name: service
            for service in self._memory.services_of_app(self._app)
            if service.id not in known
            if self._is_whole_app or service.spec.name in self._services
        }
        if created and self._ownership.is_last:
            await self._ownership.extend(list(created))
            owned = {name: s for name, s in created.items() if self._ownership.is_left(name)}
            self._services |= owned
            self._waiting |= owned

    async def _advance(self, send: Send) -> None:
        self._ownership.check_current()
        for name in self._ownership.lost:
            self._waiting.pop(name, None)
            if self._deadlines.pop(name, None) is not None:
                await send(_progress(self._services[name], "Skipped", done=True))
        needed = {
            dependency.service
            for name, waits in dependencies(self._memory, self._app).items()
            if name in self._waiting or name in self._deadlines
            for dependency in waits
        }
        for name in [name for name in self._waiting if name not in needed]:
            service = self._waiting.pop(name)
            await self._ownership.write(name, "stopped", partial(self._decide, service))
            limit = self._timeout or stop_limit(self._memory, service.spec)
            self._deadlines[name] = awake_time() + limit.total_seconds()
            self._stopping_since[name] = awake_time()
            if not self._has_stopped(name):
                await send(_progress(service, "Stopping"))
        seconds = min(_LOOK_SECONDS, min(self._deadlines.values(), default=0) - awake_time())
        if not await wait_until(
            self._memory, lambda: any(map(self._has_stopped, self._deadlines)), max(seconds, 0)
        ):
            await send(DeployEvent())
        self._ownership.check_current()
        for name, deadline in list(self._deadlines.items()):
            if name in self._ownership.lost:
                continue
            if self._has_stopped(name):
                await send(_progress(self._services[name], "Stopped", done=True))
            elif awake_time() >= deadline:
                self._late.append(short_name(self._services[name].spec))
            else:
                await self._explain(name, send)
                continue
            del self._deadlines[name]

    async def _explain(self, name: str, send: Send) -> None:
        """Say what a service's stop waits for, once that takes a while."""
        if awake_time() < self._stopping_since[name] + QUIET.total_seconds():
            return
        service = self._services[name]
        wait = wait_for_stop(self._memory, self._memory.tasks_of_service(service.id))
        for event in (
            _progress(service, "Stopping", wait.reason),
            DeployEvent(notice=wait.advice),
        ):
            if (news := event.progress or event.notice) and news not in self._said:
                self._said.add(news)
                await send(event)

    def _decide(self, chosen: Service) -> tuple[Change, ...]:
        if (service := self._memory.service(chosen.id)) is None:
            return ()
        kept = self._keeping_stopped(service)
        if is_stopped(self._memory, service) and not kept:
            return ()
        self._has_changed = True
        if (
            is_periodic(service.spec)
            and service.job_status
            and run_start(self._memory, service)
        ):
            given_up = replace(service.job_status, last_execution=None)  # no start repeats it
            service = replace(service, job_status=given_up)
        return *stopping(self._memory, service, self._clock.now()), *kept

    def _release_networks(self) -> tuple[Group, None]:
        """End what an interrupted rollout has kept for old tasks that have now ended."""
        view = self._memory
        services = filter(None, (view.service(own.id) for own in self._services.values()))
        changes = [
            change
            for service in services
            if view.keyed(KeptNetworks, service.id) and is_kept_in_vain(view, service)
            for change in delete(view, KeptNetworks, service.id)
        ]
        return Group(tuple(changes), "stopped"), None

    def _keeping_stopped(self, service: Service) -> tuple[Change, ...]:
        """Take over the stop of a restore, which would start the service in its turn."""
        view, name = self._memory, service.spec.name
        restore, check = running_restore(view, self._app), view.keyed(RestoreCheck, self._app)
        if restore is None or check is None or name not in check.held_back:
            return ()
        others = tuple(other for other in check.held_back if other != name)
        return (Update(replace(check, held_back=others)),)

    def _has_stopped(self, name: str) -> bool:
        return all(
            has_stopped(self._memory, task)
            for task in self._memory.tasks_of_service(self._services[name].id)
        )

    def _notices(self) -> Iterator[Note]:
        view = self._memory
        for service in view.services():
            labels, tasks = service.spec.labels, view.tasks_of_service(service.id)
            is_run = is_one_off(labels) and app_of(labels) == self._app
            if is_run and any(not task.ended for task in tasks):
                name = service.spec.name
                yield ChangeWarning(
                    f"the one-off task {name} keeps running; `shoal app stop {name}` ends it"
                )


def _progress(
    service: Service, state: str, detail: str = "", *, done: bool = False
) -> DeployEvent:
    name = short_name(service.spec)
    return DeployEvent(
        progress=Progress(kind="service", name=name, state=state, detail=detail, done=done)
    )
