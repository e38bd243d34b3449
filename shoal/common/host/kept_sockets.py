"""The API's listening sockets, as the agent and the supervisor both name them."""

import grp
from pathlib import Path

LISTENING = "listening-"
"""The start of a listening socket's name among the kept descriptors."""


def kept_name(path: Path) -> str:
    """Return a socket's descriptor name, with the inode to detect a replaced file."""
    inode = path.stat().st_ino if path.is_socket() else 0
    return f"{LISTENING}{path.name}-{inode}"


def socket_group(name: str) -> int:
    """Return the id of a group that may use a socket, or -1 if the host has no such group."""
    try:
        return grp.getgrnam(name).gr_gid
    except KeyError:
        return -1
