"""Chooses the replicas of a copy, and reaches each through its task or else its volumes."""

from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from itertools import count, islice

from msgspec import Struct
from msgspec.structs import replace

from shoal.cli.apps.targets import Replica, Target, is_serving
from shoal.cli.apps.tasks.live_replicas import awake_replicas, best_replica
from shoal.cli.client.api import Client
from shoal.cli.client.service_specs import service_spec
from shoal.cli.cp.task_files import TaskFiles
from shoal.cli.cp.volume_files import volume_files
from shoal.model.defaults import Mode, mode_of
from shoal.model.errors import FailedPrecondition, NotFound

Copy = Callable[[TaskFiles, Replica], Awaitable[None]]


class ServiceFiles(Struct, frozen=True):
    """The files of one service. `tasks` has those that have ended too."""

    client: Client
    app: str
    target: Target
    tasks: list[Replica]

    async def replicas(self) -> list[Replica]:
        """Return the replicas that run or are about to; else those of its next start."""
        wanted = [task for task in self.tasks if task.is_wanted and task.state != "complete"]
        if any(task.is_live for task in wanted):
            live = {task.name for task in wanted if task.is_live}
            return [task for task in wanted if task.is_live or task.name not in live]
        last: dict[str, Replica] = {}
        for task in sorted(self.tasks, key=lambda t: (bool(t.container_id), t.since)):
            last[task.name] = replace(task, state="shutdown")
        service = self.target.services[0]
        spec = await service_spec(self.client, service)
        if self.target.replica or mode_of(spec) in (Mode.GLOBAL, Mode.GLOBAL_JOB):
            if not last:
                raise FailedPrecondition(f"{service.name} has had no task on any node")
            return [last[name] for name in sorted(last)]
        slots = {task.slot for task in wanted if task.slot}
        number = spec.mode.replicated.replicas if spec.mode.replicated else 1
        free = (slot for slot in count(1) if slot not in slots)
        slots |= set(islice(free, max((number or 1) - len(slots), 0)))
        names = {f"{service.name}.{slot}": slot for slot in sorted(slots)}
        return [last.get(name) or _without_task(name, slot) for name, slot in names.items()]

    async def replicas_to_read(self) -> list[Replica]:
        """Return the replicas that could be read, the best one first."""
        if live := [task for task in self.tasks if task.is_live]:
            return [best_replica(live), *live]
        return await self.replicas()

    async def reach(self, replica: Replica, copy: Copy, *, reads: str = "") -> None:
        """Call `copy` with a replica's files. `reads` is the path that is copied out."""
        if replica.is_live:
            files = TaskFiles(self.client, replica.container_id)
            try:
                return await copy(files, replica)
            except NotFound:  # a task that keeps crashing may be gone by now
                if files.has_begun or await is_serving(self.client, replica):
                    raise
        service = self.target.services[0].name
        async with volume_files(self.client, self.app, service, replica, reads=reads) as found:
            return await copy(found[0], replace(replica, host=found[1]))


async def service_files(client: Client, name: str) -> ServiceFiles:
    target, tasks = await awake_replicas(client, name)
    if not target.services:
        raise NotFound(f"app {name} has no services")
    return ServiceFiles(client, name.partition("/")[0], target, tasks)


def _without_task(name: str, slot: int) -> Replica:
    return Replica(
        name=name,
        task_id="",
        container_id="",
        host="",
        state="new",
        since=datetime.min.replace(tzinfo=UTC),
        error="",
        is_wanted=False,
        slot=slot,
    )
