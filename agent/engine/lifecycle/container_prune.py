"""`docker container prune`: remove stopped standalone containers."""

from collections.abc import Awaitable, Callable, Iterable

import structlog

from agent.engine.container import Container
from agent.engine.lifecycle.commands import Lifecycle
from shoal.common.engine_http.shared_filters import PruneFilters
from shoal.model.errors import ClusterError

_log = structlog.get_logger(__name__)

_STOPPED = ("created", "exited", "dead")


async def prune(
    containers: Iterable[Container],
    filters: PruneFilters,
    lifecycle: Lifecycle,
    measure: Callable[[Container], Awaitable[tuple[int, int]]],
) -> tuple[list[str], int]:
    """Remove the matching containers; return their ids and the space freed.

    As in Docker, a container is skipped if its removal fails or another client removes it.
    """
    deleted, freed = [], 0
    for container in containers:
        record = container.record
        if record.state.status not in _STOPPED or record.owner or container.damage:
            continue
        if record.mounts and container.lock.locked():  # its start may wait for minutes
            continue
        if not filters.matches(record.config.labels, record.created_at):
            continue
        written, _ = await measure(container)
        try:
            await lifecycle.remove(container)
        except (ClusterError, OSError) as error:
            _log.warning("container not pruned", container=container.id, reason=str(error))
            continue
        deleted.append(container.id)
        freed += written
    return deleted, freed
