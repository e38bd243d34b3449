"""What a job does to replace data for a rollout: it stops the app, and reports its progress."""

from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from datetime import timedelta
from functools import partial

from msgspec.structs import replace

from manager.apps.history.version_backups import keeping
from manager.apps.intents.selection import dependencies
from manager.apps.rollout.service_stops import has_stopped, stopping
from manager.apps.verdict.waits import QUIET, wait_for_stop
from manager.backup.storage_names import storage_name
from manager.backup.volumes.job_tools import JobTools
from manager.cluster_objects.wait_until import wait_until
from manager.state.data_locks import awaited_work
from manager.state.stop_times import stop_limit
from manager.state.view import View, is_stopped
from manager.store.memory import Memory
from shoal.model.apps.backup_or_restore import DataWork, KeptSnapshot, Stage
from shoal.model.apps.lifecycle import is_temporary
from shoal.model.apps.versions import app_of
from shoal.model.changes import Change, Delete, Update
from shoal.model.errors import Conflict, Unavailable
from shoal.model.objects import Service, Task
from shoal.model.stored_causes import Why

_PATIENCE = timedelta(minutes=2)


def swap_of(view: View, app: str, job: str) -> DataWork | None:
    """Return the work of the rollout that waits for this job now."""
    work = awaited_work(view, app)
    return work if work is not None and (work.stage, work.job) == (Stage.SWAP, job) else None


async def await_stops(
    view: Memory,
    left: Callable[[], list[Task]],
    step: str,
    show: Callable[[str], Awaitable[None]],
) -> None:
    """Wait until no task is `left`, and `show` what keeps them if that takes a while."""
    limits = (stop_limit(view, task.service_spec) for task in left())
    seconds = (max(limits, default=timedelta()) + _PATIENCE).total_seconds()
    if not await wait_until(view, lambda: not left(), QUIET.total_seconds()):
        wait = wait_for_stop(view, left())
        await show(". ".join(filter(None, (f"{step}: {wait.reason}", wait.advice))))
    await wait_until(view, lambda: not left(), seconds)
    if late := left():
        raise Unavailable(f"task {late[0].name} did not stop within {seconds:.0f} s")


class AppSwap:
    """One job's access to its `DataWork`. All but `ending` raise once that is cancelled."""

    def __init__(self, tools: JobTools, app: str, job: str) -> None:
        self._tools = tools
        self._view = tools.memory
        self._app = app
        self._job = job

    @property
    def work(self) -> DataWork:
        if (work := swap_of(self._view, self._app, self._job)) is None:
            raise Conflict(Why.RESTORE_CANCELLED().text)
        return work

    async def show(self, detail: str) -> None:
        await self._store(detail=detail)

    async def warn(self, warnings: Iterable[str]) -> None:
        await self._store(warnings=tuple(dict.fromkeys((*self.work.warnings, *warnings))))

    async def _store(self, **fields: object) -> None:
        await self._tools.commit.write_decided(
            "work on data", lambda: [Update(replace(self.work, **fields))]
        )

    async def stop_services(self, keep: Collection[str] = ()) -> None:
        """End the app's tasks, except those of `keep`. Dependents stop first."""
        view, waits = self._view, dependencies(self._view, self._app)
        await self.show("Stopping the services")
        left = {s.spec.name: s for s in view.services() if app_of(s.spec.labels) == self._app}
        left = {name: service for name, service in left.items() if name not in keep}
        while left:
            needed = {wait.service for name in left for wait in waits.get(name, ())}
            for name in sorted(left.keys() - needed or left):
                stop = partial(self._stopping, left.pop(name))
                await self._tools.commit.write_decided("stopped to replace data", stop)
            await self._await_tasks({*keep, *left})

    def _stopping(self, chosen: Service) -> Sequence[Change]:
        work, service = self.work, self._view.service(chosen.id)
        if service is None or is_stopped(self._view, service):
            return ()
        if is_temporary(service.spec.labels):
            return (Delete(service),)
        stopped = replace(work, stopped=(service.spec.name, *work.stopped))
        return Update(stopped), *stopping(self._view, service, self._tools.clock.now())

    async def _await_tasks(self, running: Collection[str]) -> None:
        """Wait for the tasks of all other services, also of those that are removed."""
        view = self._view

        def left() -> list[Task]:
            own = (t for t in view.tasks() if app_of(t.service_spec.labels) == self._app)
            return [
                t for t in own if not (t.service_spec.name in running or has_stopped(view, t))
            ]

        await await_stops(view, left, "Stopping the services", self.show)

    def beginning(self, replaced: Sequence[KeptSnapshot] = ()) -> list[Change]:
        """Return the changes before the first swap. `replaced` have the present data."""
        work, place = self.work, self._tools.storages.scheduled()
        if work.has_begun_swapping or not replaced or place is None:  # it may be a mix by now
            return [Update(replace(work, has_begun_swapping=True))]
        storage = storage_name(place.destination)
        backup = replace(
            work.backup, storage=storage, snapshots=tuple(replaced), is_replaced=True
        )
        return [
            Update(replace(work, has_begun_swapping=True, backup=backup)),
            *keeping(self._view, self._app, backup, self._tools.clock.now()),
        ]

    def ending(self, error: str, *, is_unchanged: bool = False) -> list[Change]:
        """Return the change that lets the rollout go on, or fail."""
        if (work := swap_of(self._view, self._app, self._job)) is None:
            return []
        work = replace(work, has_begun_swapping=work.has_begun_swapping and not is_unchanged)
        return [
            Update(replace(work, stage=Stage.FAILED if error else Stage.READY, error=error))
        ]
