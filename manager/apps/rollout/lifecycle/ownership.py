"""Keeps a start, restart, stop or removal in its app's record, and fences its writes."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from datetime import timedelta

from msgspec.structs import replace

from manager.apps.rollout.lifecycle.owed_urls import noting_urls
from manager.apps.rollout.working_urls import working_now
from manager.cluster_objects.operations import ClusterOperations
from manager.state.caller_rights import account_of, lost_access
from manager.state.keyed_changes import put
from manager.state.running_commands import MAX_COMMANDS, admitted, record_of, running_command
from shoal.common.aio.concurrent import alongside
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.clock import Clock
from shoal.common.engine_http.callers import current_caller
from shoal.model.changes import Change, Group
from shoal.model.errors import ClusterError, Conflict, Unavailable
from shoal.model.rollouts import (
    AdmittedCommand,
    CommandKind,
    LifecycleOrder,
    RunningCommands,
)

BEAT_SECONDS = 4.0


def new_command(
    operations: ClusterOperations,
    clock: Clock,
    kind: CommandKind,
    services: Iterable[str],
    names: Iterable[str],
    timeout: timedelta,
    followers: Iterable[str] = (),
) -> AdmittedCommand:
    """Return the current caller's command for `services`, whose request has these `names`."""
    caller, own = current_caller(), tuple(services)
    order = LifecycleOrder(
        names=tuple(names),
        followers=tuple(sorted(followers)),
        timeout=int(timeout.total_seconds()),
        caller=caller,
        account=account_of(operations.memory, caller),
        began_at=clock.now(),
    )
    return AdmittedCommand(
        uid=operations.ids.new(), kind=kind, services=own, left=own, order=order
    )


class Ownership:
    """One command's entry in the record. With `is_admitted`, the record has it already."""

    def __init__(
        self,
        operations: ClusterOperations,
        app: str,
        wanted: AdmittedCommand,
        *,
        is_admitted: bool = False,
    ) -> None:
        self._operations = operations
        self._writer = operations.writer
        self._view = operations.memory
        self._app = app
        self._seen = wanted
        self._is_admitted = is_admitted

    @asynccontextmanager
    async def held(self) -> AsyncIterator[None]:
        """Own the services during the block. If it is cut short, the leader goes on."""
        if not self._is_admitted:
            await self._write(self._admission)
        try:
            async with alongside(self._beat()):
                yield
        except Unavailable:
            raise
        except Exception:
            await self.end()
            raise
        await self.end()

    def _admission(self) -> Group:
        if running_command(self._view, self._app, self._seen.uid) is not None:
            return Group(())
        return self._storing(admitted(self._view, self._app, self._seen))

    async def _beat(self) -> None:
        while True:
            await asyncio.sleep(BEAT_SECONDS)
            with suppress(ClusterError):  # the command's own next step reports it
                await self._edit(lambda own: [replace(own, beats=own.beats + 1)])

    async def end(self) -> None:
        with suppress(Unavailable):  # the leader finds nothing left to do, and ends it
            await self._edit(lambda _: [])

    async def _edit(self, change: Callable[[AdmittedCommand], list[AdmittedCommand]]) -> None:
        def decide() -> Group:
            record, uid = record_of(self._view, self._app), self._seen.uid
            running = tuple(
                new
                for own in record.running
                for new in (change(own) if own.uid == uid else [own])
            )
            return self._storing(replace(record, running=running))

        await self._write(decide)

    async def note_urls(self) -> None:
        """Note the URLs that work now. They must do so again once all of the app runs."""
        found = await working_now(self._operations, self._app)

        def decide() -> Group:
            self.check_current()
            return Group(noting_urls(self._view, self._app, found), "command noted")

        await self._write(decide)

    def _storing(self, record: RunningCommands) -> Group:
        is_new = record != record_of(self._view, self._app)
        return Group((put(self._view, record),) if is_new else (), "command noted")

    def check_current(self) -> None:
        """Raise `Conflict` if the command may write nothing any more."""
        view, app = self._view, self._app
        if (own := running_command(view, app, self._seen.uid)) is None:
            if view.keyed(RunningCommands, app) is None:
                raise Conflict(f"app {app} was removed")
            raise Conflict("its manager did not respond for a while, so the leader finishes it")
        self._seen = own
        if own.order and (what := lost_access(view, own.order.caller, own.order.account, app)):
            raise Conflict(f"{own.order.caller.name}, who started it, {what}")

    @property
    def uid(self) -> str:
        return self._seen.uid

    @property
    def lost(self) -> Mapping[str, CommandKind]:
        """The services that later commands had taken over at the last `check_current`."""
        return self._seen.lost

    @property
    def is_last(self) -> bool:
        """Whether no command has been admitted after this one."""
        running = record_of(self._view, self._app).running
        return not self.lost and bool(running) and running[-1].uid == self.uid

    async def extend(self, names: Sequence[str]) -> None:
        """Own these services too, unless a later command has been admitted."""

        def extended(own: AdmittedCommand) -> list[AdmittedCommand]:
            if not self.is_last:
                return [own]
            services = tuple(dict.fromkeys((*own.services, *names)))
            return [replace(own, services=services, left=tuple(sorted({*own.left, *names})))]

        await self._edit(extended)
        self.check_current()

    def is_left(self, name: str) -> bool:
        """Whether no command of this kind has written the service since the admission."""
        return name in self._seen.left

    async def write(
        self, name: str, reason: str, decide: Callable[[], Iterable[Change]]
    ) -> None:
        """Write a service, unless it was taken over or the same has been done to it."""

        def fenced() -> Group:
            self.check_current()
            if name in self.lost or not self.is_left(name):
                return Group(())
            record = record_of(self._view, self._app)
            running = tuple(
                replace(own, left=tuple(other for other in own.left if other != name))
                if own.kind is self._seen.kind and name not in own.lost
                else own
                for own in record.running
            )
            return Group((*decide(), put(self._view, replace(record, running=running))), reason)

        await self._write(fenced)
        self.check_current()

    async def _write(self, decide: Callable[[], Group]) -> None:
        """Many commands may share the record. Try again as long as the others get through."""
        for tries_left in reversed(range(MAX_COMMANDS)):
            before = record_of(self._view, self._app).guard
            try:
                await uninterrupted(self._writer.write(lambda: (decide(), None)))
            except Unavailable:
                if not tries_left or record_of(self._view, self._app).guard == before:
                    raise
            else:
                return


def taken_over(names: Mapping[str, CommandKind]) -> str:
    """Say that a service, by its name in the project, belongs to a later command."""
    name = min(names)
    return f"service {name} is left to a later {names[name]}"
