"""The process that answers containers' DNS queries from the zone file while the agent is away.

It is a fork of the supervisor and imports nothing more, so it answers at once on a starved
host, and an upgrade may replace the program's files. It ends when its socket file is removed
or replaced, or `ALONE_SECONDS` after the last supervisor has gone.

A supervisor that connects gets the sockets. It may be of another release, so the messages never
change: each has names, separated by spaces, with their descriptors, and the last has none.
"""

import asyncio
import os
import random
import socket
from collections.abc import Mapping
from functools import partial
from itertools import batched
from pathlib import Path

import structlog

from shoal.common.aio.concurrent import alongside
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import monotonic
from shoal.common.dns.server import DnsServer, Sockets, upstream_for
from shoal.common.dns.upstream import HostServers
from shoal.common.dns.zone_file import ZONE_FILE, read_zones
from shoal.common.host.kept_sockets import INTERIM_DNS_SOCKET, container_of_dns_socket
from shoal.common.host.supervisor_messages import MAX_DESCRIPTORS, MAX_MESSAGE
from shoal.common.linux.descriptor_passing import receive_descriptors
from shoal.common.linux.netns import open_socket_beside
from shoal.common.log import set_up_logging

_log = structlog.get_logger(__name__)

ALONE_SECONDS = 600.0
_CHECK_SECONDS = 0.25
_SEND_SECONDS = 5.0
_FINISH_SECONDS = 4.0
_LAST_MESSAGE = b"."


def run_server(
    run: Path,
    descriptors: Mapping[str, int],
    listener: socket.socket,
    inode: int,
    supervisor: socket.socket,
) -> None:
    """Answer on the kept `descriptors`. `inode` is that of the `listener`'s file."""
    set_up_logging("dns")

    async def serve() -> str:
        server = DnsServer(random.SystemRandom())
        zones = _ZoneLoader(run / ZONE_FILE, server, _by_container(descriptors))
        supervisors = _Supervisors(run, descriptors, listener, inode)
        supervisors.add(supervisor)
        async with alongside(server.run()):
            while not (reason := supervisors.reason_to_end()):
                zones.load_changes()
                await supervisors.wait(_CHECK_SECONDS)
            supervisors.stop_accepting()
            await server.finish(_FINISH_SECONDS)
        return reason

    _log.info("interim DNS server started", pid=os.getpid())
    reason = asyncio.run(serve())
    _log.info("interim DNS server ended", pid=os.getpid(), reason=reason)


def receive_sockets(connection: socket.socket) -> dict[str, int]:
    """Return all descriptors of the connected server by name, or raise OSError."""
    names: list[str] = []
    descriptors: list[int] = []
    try:
        while True:
            message, received = receive_descriptors(connection, MAX_MESSAGE, MAX_DESCRIPTORS)
            descriptors += received
            if message == _LAST_MESSAGE:
                return dict(zip(names, descriptors, strict=True))
            names += message.decode(errors="replace").split()
            if not message or len(names) != len(descriptors):
                raise ConnectionResetError("the interim DNS server sent only some sockets")
    except OSError:
        for descriptor in descriptors:
            os.close(descriptor)
        raise


def _send_sockets(connection: socket.socket, descriptors: Mapping[str, int]) -> None:
    connection.settimeout(_SEND_SECONDS)
    names = list(descriptors)
    for batch in batched(names, MAX_DESCRIPTORS, strict=False):
        socket.send_fds(connection, [" ".join(batch).encode()], [descriptors[n] for n in batch])
    connection.send(_LAST_MESSAGE)


class _Supervisors:
    """Hands the sockets to each supervisor that connects, and decides when the server ends."""

    def __init__(
        self, run: Path, descriptors: Mapping[str, int], listener: socket.socket, inode: int
    ) -> None:
        self._path = run / INTERIM_DNS_SOCKET
        self._descriptors = descriptors
        self._listener = listener
        self._inode = inode
        self._connections: set[socket.socket] = set()
        self._has_left = asyncio.Event()
        self._left_at = 0.0
        self._loop = asyncio.get_running_loop()
        listener.setblocking(False)
        self._loop.add_reader(listener, self._accept)

    def add(self, connection: socket.socket) -> None:
        self._connections.add(connection)
        self._loop.add_reader(connection, self._remove, connection)

    async def wait(self, seconds: float) -> None:
        """Wait, but only until a supervisor disconnects."""
        await wait_for_event(self._has_left, seconds)
        self._has_left.clear()

    def reason_to_end(self) -> str:
        stamp = _stamp(self._path)
        if stamp is None or stamp[0] != self._inode:
            return "it is no longer needed"
        if self._connections:
            return ""
        if monotonic() - self._left_at >= ALONE_SECONDS:
            return f"Shoal has been stopped for {ALONE_SECONDS:.0f} s"
        return ""

    def stop_accepting(self) -> None:
        self._loop.remove_reader(self._listener)
        self._listener.close()

    def _accept(self) -> None:
        connection = None
        try:
            connection, _ = self._listener.accept()
            _send_sockets(connection, self._descriptors)
        except OSError as error:
            _log.warning("DNS sockets not handed over", reason=str(error))
            if connection is not None:
                connection.close()
        else:
            self.add(connection)

    def _remove(self, connection: socket.socket) -> None:
        self._loop.remove_reader(connection)
        self._connections.remove(connection)
        connection.close()
        self._left_at = monotonic()
        self._has_left.set()


class _ZoneLoader:
    """Serves the containers that the zone file lists. The queries of others wait."""

    def __init__(self, file: Path, server: DnsServer, sockets: Mapping[str, Sockets]) -> None:
        self._file = file
        self._server = server
        self._sockets = sockets
        self._host_servers = HostServers()
        self._loaded: tuple[int, int] | None = None

    def load_changes(self) -> None:
        """An agent that is stopping, starting or stalled may still write the file."""
        if (stamp := _stamp(self._file)) in (None, self._loaded):
            return
        self._loaded = stamp
        try:
            containers = read_zones(self._file)
        except (OSError, ValueError) as error:
            _log.warning("cannot read the DNS zones", reason=str(error))
            return
        for name in containers.keys() & self._sockets.keys():
            container, sockets = containers[name], self._sockets[name]
            open_inside = partial(_open_inside, sockets)
            upstream = upstream_for(container.forwarding, self._host_servers, open_inside)
            self._server.serve(name, sockets, container.zones, upstream)


async def _open_inside(sockets: Sockets, family: int, kind: int) -> socket.socket:
    return open_socket_beside(sockets.datagrams.fileno(), family, kind)


def _by_container(descriptors: Mapping[str, int]) -> dict[str, Sockets]:
    found: dict[str, dict[socket.SocketKind, socket.socket]] = {}
    for name, descriptor in descriptors.items():
        opened = socket.socket(fileno=descriptor)
        found.setdefault(container_of_dns_socket(name), {})[opened.type] = opened
    return {
        container: Sockets(kinds[socket.SOCK_DGRAM], kinds[socket.SOCK_STREAM])
        for container, kinds in found.items()
        if len(kinds) == 2
    }


def _stamp(file: Path) -> tuple[int, int] | None:
    try:
        status = file.stat()
    except FileNotFoundError:
        return None
    return status.st_ino, status.st_mtime_ns
