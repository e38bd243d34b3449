"""The time between a container's stop signal and SIGKILL."""

from agent.engine.container import Container
from shoal.common.host.supervisor_messages import (
    MAX_STOP_CONTAINERS_SECONDS,
    STOP_CONTAINERS_SECONDS,
)

DEFAULT_GRACE_PERIOD = 10


def grace_period(container: Container) -> int:
    """Return the seconds from stop signal to SIGKILL; -1 for no limit."""
    requested = container.record.config.stop_timeout
    return DEFAULT_GRACE_PERIOD if requested is None else requested


def grace_at_shutdown(container: Container) -> int:
    """Return the grace period, capped at what a host shutdown can wait."""
    grace = grace_period(container)
    return int(
        STOP_CONTAINERS_SECONDS if grace < 0 else min(grace, MAX_STOP_CONTAINERS_SECONDS)
    )
