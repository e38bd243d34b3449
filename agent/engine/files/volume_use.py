"""Lets a copy use volumes through a one-off task that is not started, as if the task ran."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager

from agent.engine.container import Container
from agent.engine.replicated_volumes import ReplicatedVolumes
from shoal.model.apps.lifecycle import is_one_off
from shoal.model.errors import Conflict

_STOPPED = "the copy's task was stopped, so the copy may be incomplete: run it again"


def _is_for_copies(container: Container) -> bool:
    """Whether a container belongs to a one-off task, and has never run."""
    record = container.record
    has_started = container.state.started_at is not None
    return bool(record.owner) and is_one_off(record.config.labels) and not has_started


def check_no_copy(containers: Iterable[Container], volume: str) -> None:
    """Refuse to replace or remove a volume while one of its containers may get a copy."""
    for container in containers:
        if _is_for_copies(container) and not container.task_over:
            raise Conflict(
                f"the one-off task {container.service_name} uses volume {volume}: wait for that"
                " `shoal cp` or `shoal run`"
            )


@asynccontextmanager
async def using_volumes(
    volumes: ReplicatedVolumes, container: Container
) -> AsyncIterator[None]:
    """End a copy when its task is stopped, or a volume is unmounted.

    Both wait for the container's lock, which a stalled client could otherwise hold for ever.
    """
    if not _is_for_copies(container):
        yield
        return
    if container.task_over:
        raise Conflict(_STOPPED)
    copy = asyncio.timeout(None)
    try:
        async with copy, AsyncExitStack() as stack:
            container.copies.add(copy)
            for name in {m.name for m in container.record.mounts if m.type == "volume"}:
                await stack.enter_async_context(volumes.using(name))
            yield
    except TimeoutError as error:
        if not copy.expired():
            raise
        raise Conflict(_STOPPED) from error
    finally:
        container.copies.discard(copy)
