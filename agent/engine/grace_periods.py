"""The time between a container's stop signal and SIGKILL."""

import math
from collections.abc import Iterable

from agent.engine.container import Container
from agent.engine.records import Stop
from shoal.common.clock import monotonic
from shoal.common.host.supervisor_messages import STOP_CONTAINERS_SECONDS
from shoal.model.ingress.traefik_source import PROXY_SERVICE
from shoal.model.shutdowns import MAX_STOP_CONTAINERS_SECONDS, SHUTDOWN_LIMIT

DEFAULT_GRACE_PERIOD = 10


def grace_period(container: Container) -> int:
    """Return the seconds from stop signal to SIGKILL; -1 for no limit."""
    requested = container.record.config.stop_timeout
    return DEFAULT_GRACE_PERIOD if requested is None else requested


def grace_left(container: Container) -> float:
    """Return the rest of the grace period: all of it until a stop with a limit has begun."""
    if (stop := container.state.stop) is not None and stop.has_limit:
        return max(0.0, stop.signalled_at + stop.seconds - monotonic())
    return math.inf if (seconds := grace_period(container)) < 0 else seconds


def grace_at_shutdown(container: Container, limit: float) -> float:
    """Return the rest of the grace period, if the host's shutdown can wait for `limit`."""
    left = grace_left(container)
    return min(STOP_CONTAINERS_SECONDS if left == math.inf else left, limit)


def grace_warnings(stop_timeout: int | None) -> list[str]:
    """Return a warning for a new container's period, if a host's shutdown would cut it."""
    if stop_timeout == -1:
        seconds = STOP_CONTAINERS_SECONDS
        return [f"Without a stop timeout, a host's shutdown waits {seconds:.0f} s for it"]
    if (stop_timeout or 0) > MAX_STOP_CONTAINERS_SECONDS:
        return [f"The stop timeout does not always hold: {SHUTDOWN_LIMIT}"]
    return []


def spare_seconds(containers: Iterable[Container]) -> float:
    """Return how much longer a shutdown can wait for the tasks that are already stopping.

    The containers that have no signal yet need their periods afterwards. The ingress does not
    count: its period is for WebSockets, which never hold up a shutdown.
    """
    running = [c for c in containers if c.state.running and c.service_name != PROXY_SERVICE]
    if not any(c.record.owner and (c.task_over or c.state.stop) for c in running):
        return 0.0
    limit = MAX_STOP_CONTAINERS_SECONDS
    unbegun = (c for c in running if not (c.state.stop and c.state.stop.has_limit))
    later = (grace_at_shutdown(c, limit) for c in unbegun)
    return limit - max(later, default=0.0)


def note_stop(container: Container, seconds: int) -> None:
    """Record a run's first stop with a limit. One without must not keep later ones waiting."""
    stop = container.state.stop
    if container.state.running and not (stop and stop.has_limit):
        container.change_state(stop=Stop(signalled_at=monotonic(), seconds=seconds))
