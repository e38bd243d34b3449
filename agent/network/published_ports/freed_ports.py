"""Detects when another process frees a port that Shoal is waiting to publish.

The kernel reports every closed socket (multicast groups of `sock_diag`). A kernel filter passes
only the watched ports; without any, there is no subscription. If the kernel cannot report them,
the repair every 30 s finds free ports. Runs in the namespace of the thread that creates it.
"""

import ctypes
import socket
import struct
from collections.abc import Collection

from agent.network.netlink.channel import Events

_NETLINK_SOCK_DIAG = 4
_SOCKET_DESTROYED = (1, 2, 3, 4)  # TCP and UDP over IPv4, then over IPv6
_SO_ATTACH_FILTER = 26
_SOURCE_PORT = 20
"""Offset in a message: after 16 bytes of header and 4 of `inet_diag_msg`."""
_LOAD_HALF, _IF_EQUAL, _RETURN = 0x28, 0x15, 0x06
_ALL, _NONE = 0xFFFFFFFF, 0
_MAX_PORTS = 1000  # a filter's size is limited; with more ports, it passes every closed socket


class FreedPorts:
    """Reports whether a watched port may have become free."""

    def __init__(self) -> None:
        self._events = Events(_NETLINK_SOCK_DIAG, ())
        self._watched: frozenset[int] = frozenset()

    def fileno(self) -> int:
        """Return a descriptor that is readable once a watched port's socket is closed."""
        return self._events.fileno()

    def watch(self, ports: Collection[int]) -> None:
        """Watch exactly these ports from now on."""
        wanted = frozenset(ports)
        if wanted == self._watched:
            return
        if not wanted:
            self._events.leave(_SOCKET_DESTROYED)
        else:
            self._set_filter(_filter(wanted))
            if not self._watched:
                self._events.join(_SOCKET_DESTROYED)
        self._watched = wanted

    def any_freed(self) -> bool:
        """Whether a watched port may have become free since the last call."""
        events = self._events.drain()
        return bool(self._watched) and (events is None or bool(events))

    def close(self) -> None:
        self._events.close()

    def _set_filter(self, code: bytes) -> None:
        held = ctypes.create_string_buffer(code, len(code))
        program = struct.pack("@HP", len(code) // 8, ctypes.addressof(held))
        self._events.set_option(socket.SOL_SOCKET, _SO_ATTACH_FILTER, program)


def _filter(ports: Collection[int]) -> bytes:
    """Return a classic BPF program that passes messages with one of these source ports."""
    if len(ports) > _MAX_PORTS:
        return _instruction(_RETURN, _ALL)
    code = _instruction(_LOAD_HALF, _SOURCE_PORT)
    for port in sorted(ports):
        code += _instruction(_IF_EQUAL, port, jump_if_false=1) + _instruction(_RETURN, _ALL)
    return code + _instruction(_RETURN, _NONE)


def _instruction(code: int, value: int, jump_if_false: int = 0) -> bytes:
    return struct.pack("=HBBI", code, 0, jump_if_false, value)
