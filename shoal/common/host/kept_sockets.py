"""The API's and containers' DNS sockets, as the agent and the supervisor both name them."""

import grp
from pathlib import Path

LISTENING = "listening-"
"""The start of a listening socket's name among the kept descriptors."""
DNS_SOCKETS = "names/"
"""The start of the names of containers' DNS sockets."""
INTERIM_DNS_SOCKET = "dns.sock"
"""In the run directory. Removing it ends the supervisor's interim DNS server."""


def kept_name(path: Path) -> str:
    """Return a socket's descriptor name, with the inode to detect a replaced file."""
    inode = path.stat().st_ino if path.is_socket() else 0
    return f"{LISTENING}{path.name}-{inode}"


def dns_socket_names(container: str, port: int) -> tuple[str, str]:
    """The names include the port, so that an agent that uses another one closes the sockets."""
    return f"{DNS_SOCKETS}{container}/udp{port}", f"{DNS_SOCKETS}{container}/tcp{port}"


def container_of_dns_socket(name: str) -> str:
    return name.removeprefix(DNS_SOCKETS).rpartition("/")[0]


def socket_group(name: str) -> int:
    """Return the id of a group that may use a socket, or -1 if the host has no such group."""
    try:
        return grp.getgrnam(name).gr_gid
    except KeyError:
        return -1
