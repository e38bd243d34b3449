"""Reports task volumes to managers, and checks when a task may use them."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from shlex import quote

from agent.engine.anonymous_volume_watch import anonymous_mounts
from agent.engine.container import Container
from agent.engine.engine import Engine
from agent.plugins.shares import BoundPath, ShareNotMounted
from agent.runtime.task_controller import RuntimeFailure
from agent.task_delays import delayed_by, report_delay
from shoal.model.apps.versions import app_of
from shoal.model.assignment import AssignedTask, AssignedVolumes
from shoal.model.ids import TaskID
from shoal.model.stored_causes import Why
from shoal.model.task_labels import SERVICE_NAME_LABEL
from shoal.model.volumes.locations import HostVolumes, TaskVolumes, VolumeDetails


async def assign(engine: Engine, assigned: AssignedVolumes) -> None:
    """Apply the managers' volume assignments for this host."""
    if assigned != engine.volumes.assigned:
        await asyncio.to_thread(engine.volumes.assign, assigned)
        engine.replicated.notify()


def report(engine: Engine) -> HostVolumes:
    names = engine.volumes.report
    details = VolumeDetails(
        host_mounts=engine.volumes.host_mounts,
        tasks=tuple(of_tasks(engine)),
        data=tuple(engine.data_watch.of_tasks()),
    )
    in_use = {name for task in details.tasks for name in task.names.values()}
    written = tuple(sorted(in_use & engine.volumes.written))
    return HostVolumes(local=names.local, other=names.other, details=details, written=written)


def check_not_outdated(engine: Engine, task: AssignedTask) -> None:
    """Reject a task if this node marks one of its volumes as an outdated copy."""
    for mount in task.container.mounts:
        if mount.type == "volume" and (mark := engine.volumes.outdated.get(mount.source)):
            raise RuntimeFailure(
                f"volume {mount.source} on this node is an outdated copy: service"
                f" {mark.service} moved to {mark.moved_to}. To use its old data anyway, run on"
                f" this node: shoal volume use {quote(mount.source)}"
            )


async def wait_for_replicated(engine: Engine, task: AssignedTask) -> None:
    """Wait until the task's replicated volumes are mounted on this node."""
    mounts = [mount for mount in task.container.mounts if mount.type == "volume"]

    def obstacle() -> str:
        for mount in mounts:
            if reason := engine.volumes.why_closed(mount.source):
                return f"waits for volume {mount.source}: {reason}"
        return ""

    if obstacle():
        await engine.replicated.wait_until(obstacle)


async def when_shares_are_mounted(
    engine: Engine, step: Callable[[], Awaitable[object]]
) -> None:
    """Take a step that needs the task's host paths; while it lacks a share, wait for that."""
    while True:
        try:
            await step()
        except ShareNotMounted as lack:
            report_delay(lack.delay)
            await engine.plugins.shares.wait(lack)
            report_delay("")
        else:
            return


async def wait_for_directories(engine: Engine, task: AssignedTask) -> None:
    """Wait until the host has the directories in which the task's app has had data."""
    if paths := [BoundPath(path, had_data=True) for path in task.awaited_paths]:
        await when_shares_are_mounted(engine, partial(engine.plugins.shares.check, paths))


async def wait_for_adopted(engine: Engine, container: Container) -> None:
    """Wait for older tasks to stop using anonymous volumes this task inherited.

    The leader waits too, but not for a task that it gave up while this node was down.
    """
    names = set(_anonymous(engine, container).values())
    for other in list(engine.registry) if names else ():
        shared = names.intersection(_anonymous(engine, other).values())
        if other is not container and other.record.owner and shared:
            delay = Why.WAITS_FOR_TASK(other.record.owner, "to stop using its volume")
            with delayed_by(delay.text):
                while other.state.running:
                    await other.next_change()


async def wait_until_recorded(engine: Engine, task: AssignedTask, container: Container) -> None:
    """Let the managers record a first task's anonymous volumes, which decide its address."""
    if task.networks and not container.state.running and _anonymous(engine, container):
        await engine.networking.wait_until_single(task.service_id)


def of_tasks(engine: Engine) -> Iterator[TaskVolumes]:
    """Yield the anonymous volumes of the apps' live tasks."""
    claimants = {claim.service for claim in engine.volumes.assigned.claimed if claim.adopted_at}
    for container in engine.registry:
        record = container.record
        if not (record.mounts or claimants):  # this runs for each heartbeat
            continue
        state = record.state
        if record.owner and (state.running or state.started_at is None):
            names = _anonymous(engine, container) if app_of(record.config.labels) else {}
            if names or record.config.labels.get(SERVICE_NAME_LABEL) in claimants:
                yield TaskVolumes(task_id=TaskID(record.owner), names=names)


def _anonymous(engine: Engine, container: Container) -> dict[str, str]:
    return anonymous_mounts(engine.volumes, container.record)
