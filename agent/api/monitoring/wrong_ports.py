"""Finds the tasks whose routed port is closed, while their program listens elsewhere."""

from collections.abc import Iterable, Iterator

from agent.engine.container import Container
from agent.network.connections.listening_sockets import tcp_listeners
from shoal.model.api.host_usage import WrongPort

_MAX_NAMED = 8


def wrong_ports(containers: Iterable[Container]) -> Iterator[WrongPort]:
    """Look again at each port that a task started without. One that has opened is forgotten."""
    for container in containers:
        if not (container.closed_port and container.state.running):
            continue
        listeners = tcp_listeners(container.state.pid)
        open_ports = {found.port for found in listeners if not found.address.is_loopback}
        if container.closed_port in open_ports:
            container.closed_port = 0
        elif listeners:
            is_local = any(found.port == container.closed_port for found in listeners)
            yield WrongPort(
                task=container.record.owner,
                port=container.closed_port,
                listeners=tuple(map(str, listeners[:_MAX_NAMED])),
                open_ports=() if is_local else tuple(sorted(open_ports)[:_MAX_NAMED]),
            )
