"""Runs the interim DNS server while the agent does not serve, and takes over an earlier one.

The server (`interim_dns_server`) is no child: it outlives the supervisor, and so carries the
containers' DNS sockets to the next one, with or without systemd. Nothing signals it. It runs
while its socket file exists, and a connection tells either side that the other is alive.
"""

import contextlib
import os
import socket
from collections.abc import Collection
from functools import partial
from pathlib import Path

import structlog

from shoal.common.clock import monotonic
from shoal.common.dns.zone_file import ZONE_FILE
from shoal.common.host.kept_sockets import DNS_SOCKETS, INTERIM_DNS_SOCKET
from shoal.common.linux.synced_files import remove_file
from shoal.supervisor.control_channel import KeptDescriptors
from shoal.supervisor.interim_dns_server import receive_sockets, run_server
from shoal.supervisor.spawn import fork_detached

_log = structlog.get_logger("shoal.supervisor")

_TAKE_OVER_SECONDS = 10.0
_RESTART_SECONDS = 5.0
"""A server that ends by itself is started at most this often."""


class InterimDns:
    """The supervisor's side of the interim DNS server.

    Attributes:
        connection: to the server, if one runs. It becomes readable when that ends.
        deadline: when `follow` must be called next.
    """

    def __init__(self, run: Path, kept: KeptDescriptors) -> None:
        self.connection: socket.socket | None = None
        self.deadline: float | None = None
        self._run = run
        self._path = run / INTERIM_DNS_SOCKET
        self._kept = kept
        self._inodes: set[int] = set()
        self._followed: tuple[int | None, bool] | None = None
        self._started = 0.0

    def take_over(self) -> None:
        """Keep the sockets of the server that the previous supervisor has left, if any."""
        try:
            self.connection = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
            self.connection.settimeout(_TAKE_OVER_SECONDS)
            self.connection.connect(str(self._path))
            for name, descriptor in receive_sockets(self.connection).items():
                self._kept.keep(name, descriptor)
            self._inodes = _inodes(self._sockets().values())
        except OSError as error:
            if not isinstance(error, FileNotFoundError | ConnectionRefusedError):
                _log.warning("DNS sockets not taken over", reason=str(error))
            self._disconnect()
            for path in (self._path, self._run / ZONE_FILE):  # the zones may be very old
                with contextlib.suppress(OSError):
                    path.unlink()

    def follow(self, agent: int | None, ready: Collection[int], *, is_needed: bool) -> None:
        """Start, replace or end the server. `ready` has the readable descriptors.

        The server gets new sockets only when the `agent`'s pid changes: an agent that opens
        sockets also answers on them.
        """
        if self.connection is not None and self.connection.fileno() in ready:
            _log.error("interim DNS server ended unexpectedly")
            self._disconnect()
            self.deadline = self._started + _RESTART_SECONDS
        if self.deadline is not None and monotonic() >= self.deadline:
            self.deadline = self._followed = None
        if self._followed == (agent, is_needed):
            return
        sockets = self._sockets() if is_needed else {}
        if not sockets or _inodes(sockets.values()) != self._inodes:
            remove_file(self._path)
            self._disconnect()
            if sockets:
                self._start(sockets)
        self._followed = (agent, is_needed)

    def _sockets(self) -> dict[str, int]:
        return self._kept.with_prefix(DNS_SOCKETS)

    def _start(self, sockets: dict[str, int]) -> None:
        inodes = _inodes(sockets.values())
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
            listener.bind(str(self._path))
            self._path.chmod(0o600)
            listener.listen()
            inode = self._path.stat().st_ino
            ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
            with ours, theirs:
                keep = (listener.fileno(), theirs.fileno(), *sockets.values())
                run = partial(run_server, self._run, sockets, listener, inode, theirs)
                fork_detached("shoal-dns", run, keep)
                self.connection = socket.socket(fileno=ours.detach())
        self._inodes, self._started = inodes, monotonic()

    def _disconnect(self) -> None:
        if self.connection is not None:
            self.connection.close()
        self.connection, self._inodes = None, set()


def _inodes(descriptors: Collection[int]) -> set[int]:
    return {os.fstat(descriptor).st_ino for descriptor in descriptors}
