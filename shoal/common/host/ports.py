"""The TCP and UDP ports of a host: their purpose, whether they are free, and who uses them.

The agent checks them before it creates or joins a cluster, so that the error names the port.
`shoal doctor` checks them at any time.
"""

import errno
import os
import socket
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple, override

import msgspec

from shoal.common.host.config import HostConfig
from shoal.model.errors import Unavailable

_LISTEN_STATE = "0A"
_PROC_TABLES: dict[int, tuple[str, str]] = {
    socket.SOCK_STREAM: ("tcp", "tcp6"),
    socket.SOCK_DGRAM: ("udp", "udp6"),
}


class Port(NamedTuple):
    """A port, named by its setting in `HostConfig`."""

    setting: str
    purpose: str
    socket_type: int = socket.SOCK_STREAM


AGENT_PORT = Port("agent_port", "the agents' Engine API")
MANAGER_PORTS = (
    Port("port", "managers' gRPC"),
    Port("join_port", "joining hosts"),
    Port("etcd_port", "etcd's peers"),
)
VXLAN_PORT = Port("vxlan_port", "VXLAN", socket.SOCK_DGRAM)
REPLICATION_PORTS = range(10809, 11065)
"""Each copy of a replicated volume listens for its primary on one of these TCP ports."""


class PortOwner(msgspec.Struct, frozen=True):
    """The process that uses a port; `pid` is None if it is not visible."""

    pid: int | None = None
    name: str = ""

    @override
    def __str__(self) -> str:
        if self.pid is None:
            return "a process that cannot be seen from here"
        return f"{self.name or 'a process'} (pid {self.pid})"


def check_free(config: HostConfig, ports: Iterable[Port]) -> None:
    """Raise Unavailable unless all ports are free or used by this process."""
    for port in ports:
        number = getattr(config, port.setting)
        if is_free(number, port.socket_type):
            continue
        holder = port_owner(number, port.socket_type)
        if holder.pid != os.getpid():
            raise Unavailable(
                f"port {number}/tcp ({port.purpose}) is taken by {holder}: stop that"
                f" process, or give this host another port (`{port.setting}` in host.toml)"
            )


def is_free(number: int, socket_type: int) -> bool:
    """Whether a process could listen on the port."""
    with socket.socket(socket.AF_INET, socket_type) as probe:
        if socket_type == socket.SOCK_STREAM:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("", number))
            if socket_type == socket.SOCK_STREAM:
                probe.listen()
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                return False
            raise
    return True


def port_owner(port: int, socket_type: int = socket.SOCK_STREAM) -> PortOwner:
    """Return the process that listens on the port in this network namespace."""
    inodes = {
        fields[9]
        for table in _PROC_TABLES[socket_type]
        for fields in _rows(Path("/proc/thread-self/net") / table)
        if int(fields[1].rpartition(":")[2], 16) == port
        and (socket_type == socket.SOCK_DGRAM or fields[3] == _LISTEN_STATE)
    }
    links = {f"socket:[{inode}]" for inode in inodes}
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit() and _has_socket(entry / "fd", links):
            return PortOwner(int(entry.name), _process_name(entry))
    return PortOwner()


def _rows(table: Path) -> list[list[str]]:
    try:
        return [line.split() for line in table.read_text().splitlines()[1:]]
    except FileNotFoundError:
        return []


def _has_socket(directory: Path, links: set[str]) -> bool:
    try:
        return any(_read_link(directory / name) in links for name in os.listdir(directory))
    except OSError:  # the process has exited, or access is denied
        return False


def _read_link(link: Path) -> str:
    try:
        return str(link.readlink())
    except OSError:
        return ""


def _process_name(process: Path) -> str:
    try:
        return (process / "comm").read_text().strip()
    except OSError:
        return ""
