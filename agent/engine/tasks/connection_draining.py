"""Stop a task's container without losing requests. Used by `controller`.

`agent.task.manager` has already waited until no host routes new connections to the container.
Open connections get up to half the stop grace period to close. Then the `pre_stop` hooks run,
followed by the stop signal and the full grace period.

If no other task of the service is serving, clients are refused during draining. In that case
only requests in progress are awaited, not idle pooled connections. The kernel's counters cannot
tell those from a response that pauses, so the doubtful cases get `_PAUSE_SECONDS`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import closing

import structlog

from agent.engine.container import Container
from agent.engine.grace_periods import grace_period
from agent.engine.lifecycle.commands import Lifecycle
from agent.engine.lifecycle.undelivered_data import TcpTables, delivering_after_exit
from agent.network.connections.inbound_connections import count_inbound
from agent.network.connections.tcp_activity import Connection, connections_of
from shoal.common.clock import monotonic
from shoal.model.assignment import AssignedTask, Assignments
from shoal.model.defaults import DRAIN_FRACTION

_log = structlog.get_logger(__name__)

_FIRST_POLL_SECONDS, _LAST_POLL_SECONDS = 0.05, 5.0
_IDLE_SECONDS, _PAUSE_SECONDS = 1.0, 5.0


async def stop(
    lifecycle: Lifecycle,
    container: Container,
    pre_stop: Callable[[], Awaitable[None]],
    others_serve: Callable[[], bool] = lambda: True,
    *,
    routed: bool = False,
) -> None:
    """Stop the container once its connections close or time out. Idempotent.

    A `routed` task first waits for all of them: the ingress closes its idle connections, and
    holds new requests meanwhile.
    """
    if container.state.stop is None:  # else all this has preceded its stop signal
        deadline = monotonic() + grace_period(container) * DRAIN_FRACTION
        if routed:
            await wait_for_connections(container, min(deadline, monotonic() + _PAUSE_SECONDS))
        await wait_for_connections(container, deadline, others_serve)
        await pre_stop()
    with delivering_after_exit(container):
        await lifecycle.stop(container)


def has_serving_replica(assignments: Assignments, task: AssignedTask) -> bool:
    """Whether this node knows another task of the service that takes new connections."""
    if not task.networks:
        # Without a network, only the routing mesh can send its clients to another task.
        is_last = assignments.tasks.get(task.id, task).is_last
        return not is_last and any(port.backends for port in assignments.ingress.ports)
    return any(
        other.serving and other.service_id == task.service_id and other.task_id != task.id
        for other in assignments.endpoints.values()
    )


async def wait_for_connections(
    container: Container, deadline: float, others_serve: Callable[[], bool] = lambda: True
) -> None:
    """Wait until the container has no inbound connections, or until `deadline`."""
    pause = _FIRST_POLL_SECONDS
    requests = RequestsInProgress()
    while container.state.running and container.record.endpoint is not None:
        pid = container.state.pid
        if await asyncio.to_thread(_inbound, pid) == 0:
            return
        if not others_serve() and await asyncio.to_thread(_has_answered_all, pid, requests):
            return
        if monotonic() >= deadline:
            return
        await asyncio.sleep(min(pause, deadline - monotonic()))
        pause = min(pause * 1.03, _LAST_POLL_SECONDS)  # Traefik may wait for days


class RequestsInProgress:
    """Tracks the requests that were in progress when a container began to stop.

    A request is complete once the container has responded, and the connection is idle or has
    carried the client's next request. A connection that may be on its first request is not
    known to belong to a pool, and must be idle for longer.
    """

    def __init__(self) -> None:
        self._received: dict[object, int] = {}  # bytes of each connection's first request
        self._new: set[object] = set()
        self._over: set[object] = set()

    def count(self, connections: Iterable[Connection]) -> int:
        """Return the number of unfinished requests, given the current connections."""
        left = 0
        for client in connections:
            if not client.is_from_client or client.key in self._over:
                continue
            if not client.has_sent or client.packets_received <= 1:
                self._new.add(client.key)
            first = self._received.get(client.key) or client.received
            if client.has_sent:  # until then, more data is the same request's body
                self._received[client.key] = first
            has_more = client.received > first
            patience = _PAUSE_SECONDS if client.key in self._new else _IDLE_SECONDS
            is_idle = client.idle_seconds >= patience
            if client.is_answered and not client.queued and (is_idle or has_more):
                self._over.add(client.key)
            else:
                left += 1
        return left


def _has_answered_all(pid: int, requests: RequestsInProgress) -> bool:
    try:
        return requests.count(connections_of(pid)) == 0
    except OSError as error:  # the process has exited, or the kernel has no sock_diag
        _log.debug("idle connections not recognized", pid=pid, reason=str(error))
        return False


def _inbound(pid: int) -> int:
    """Count the connections into a process's network namespace; 0 if it has exited."""
    with closing(TcpTables(pid)) as tables:
        return count_inbound(tables.read())
