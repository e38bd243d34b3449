"""Reserves published ports by binding sockets, so that no other process can use them.

Without that, our DNAT rules could take another process's traffic. TCP and SCTP sockets listen:
then the kernel refuses any other bind, even with SO_REUSEADDR, which we set to take a port that
another process has just closed. UDP sockets are bound without SO_REUSEADDR.

`userland_proxy` serves the traffic that reaches the sockets. The IPv4 UDP sockets are never
read, because the rules redirect all their traffic. The sockets are in the namespace of the
calling thread.
"""

import errno
import os
import socket
from collections.abc import Iterable, Iterator

import msgspec

from agent.network.desired_state import ANY_ADDRESS, ANY_ADDRESS6, PortBinding
from agent.network.published_ports import udp_proxy
from agent.network.published_ports.userland_proxy import Listeners
from shoal.common.host.ports import port_owner
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.stored_causes import Why

_FIRST_RANDOM, _LAST_RANDOM = 32768, 60999
_STREAM = socket.SOCK_STREAM
_BACKLOG = 128
_DNS_PORT = 53
_Key = tuple[str, str, int, tuple[int, ...]]


class ReservedPorts:
    """The ports that this instance has reserved."""

    def __init__(self, listeners: Listeners) -> None:
        self._listeners = listeners
        self._reserved: dict[_Key, _BoundSockets] = {}

    def reserve(self, binding: PortBinding) -> PortBinding:
        """Reserve a port; return the binding with its number.

        Port 0 means any free port, a range its first free one.

        Raises:
            FailedPrecondition: a container or another process uses the port.
            InvalidArgument: the address is not one of this host's.
        """
        for port in _ports(binding):
            taken = msgspec.structs.replace(binding, host_port=port, last_host_port=0)
            opened = None if self._is_reserved(taken) else _bind(taken)
            if opened is not None:
                self._reserved[_key(taken)] = opened
                for listening in opened.listening:
                    self._listeners.add(taken.protocol, listening)
                return taken
        if binding.last_host_port:
            raise FailedPrecondition(
                f"Bind for {binding.host_ip}:{binding.host_port}-{binding.last_host_port}"
                " failed: all ports are allocated"
            )
        if binding.host_port:
            address = f"{binding.host_ip}:{binding.host_port}"
            raise FailedPrecondition(Why.PORT_ALLOCATED(address, self._holder(binding)).text)
        raise FailedPrecondition(
            f"no free {binding.protocol} port from {_FIRST_RANDOM} to {_LAST_RANDOM} "
            f"on {binding.host_ip}"
        )

    def release(self, binding: PortBinding) -> None:
        """Release a port if it is reserved."""
        reserved = self._reserved.pop(_key(binding), None)
        if reserved is not None:
            self._close(reserved)

    def close(self) -> None:
        """Release all ports."""
        for reserved in self._reserved.values():
            self._close(reserved)
        self._reserved.clear()

    def _close(self, reserved: _BoundSockets) -> None:
        for bound in reserved.sockets:
            self._listeners.discard(bound)
        reserved.close()

    def _holder(self, binding: PortBinding) -> str:
        kind = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}.get(binding.protocol)
        if self._is_reserved(binding) or kind is None:
            return ""
        return f", by {port_owner(binding.host_port, kind)}{_advice(binding)}"

    def _is_reserved(self, binding: PortBinding) -> bool:
        return any(
            (protocol, port) == (binding.protocol, binding.host_port)
            and _overlap(binding, address, families)
            for protocol, address, port, families in self._reserved
        )


class _BoundSockets(msgspec.Struct, frozen=True):
    """The sockets of one reservation; none if the kernel lacks the protocol."""

    sockets: tuple[socket.socket, ...]

    @property
    def listening(self) -> tuple[socket.socket, ...]:
        """Return the sockets that `userland_proxy` serves."""
        return tuple(
            s for s in self.sockets if s.type == _STREAM or s.family == socket.AF_INET6
        )

    def close(self) -> None:
        for bound in self.sockets:
            bound.close()


def check_available(binding: PortBinding) -> None:
    """Raise an error if a port cannot be reserved now. Blocking."""
    if (opened := _bind(binding)) is not None:
        opened.close()
        return
    kind = socket.SOCK_DGRAM if binding.protocol == "udp" else _STREAM
    owner = port_owner(binding.host_port, kind)
    holder = (
        "a container (see docker ps)"
        if owner.pid == os.getpid()
        else f"{owner}{_advice(binding)}"
    )
    raise FailedPrecondition(
        f"port {binding.host_port}/{binding.protocol} is in use by {holder}"
    )


def _advice(binding: PortBinding) -> str:
    """Return what to do if a local resolver, such as systemd-resolved, may have the port."""
    if (binding.host_ip, binding.host_port) != (ANY_ADDRESS, _DNS_PORT):
        return ""
    return (
        "; if that is the host's own resolver, publish the port on one IP address of the host,"
        f" as in IP:53:53/{binding.protocol}"
    )


def _overlap(binding: PortBinding, address: str, families: tuple[int, ...]) -> bool:
    if set(families).isdisjoint(binding.families):
        return False
    both = {binding.host_ip, address}
    return len(both) == 1 or not both.isdisjoint((ANY_ADDRESS, ANY_ADDRESS6))


def _key(binding: PortBinding) -> _Key:
    return (binding.protocol, binding.host_ip, binding.host_port, binding.families)


def _ports(binding: PortBinding) -> Iterable[int]:
    """Return the ports to try, in order."""
    if binding.last_host_port:
        return range(binding.host_port, binding.last_host_port + 1)
    return (binding.host_port,) if binding.host_port else _random_ports(binding)


def _random_ports(binding: PortBinding) -> Iterator[int]:
    """Yield ports to try: first the kernel's choices, then the whole range in order."""
    for _ in range(8):
        bound = _bind(binding)
        if bound is not None and bound.sockets:
            port = bound.sockets[0].getsockname()[1]
            bound.close()
            if _FIRST_RANDOM <= port <= _LAST_RANDOM:
                yield port
    yield from range(_FIRST_RANDOM, _LAST_RANDOM + 1)


def _bind(binding: PortBinding) -> _BoundSockets | None:
    opened: list[socket.socket] = []
    for family in binding.families:
        # port 0: bind one family; the caller then tries the kernel's choice for both
        if opened and not binding.host_port:
            break
        try:
            made = _socket(binding.protocol, family)
        except OSError:
            continue  # the kernel lacks SCTP or IPv6, so no other process can use it either
        opened.append(made)
        any_of = {4: ANY_ADDRESS, 6: ANY_ADDRESS6}[family]
        address = any_of if binding.host_ip == ANY_ADDRESS else binding.host_ip
        try:
            made.bind((address, binding.host_port))
            if binding.protocol != "udp" and binding.host_port:
                made.listen(_BACKLOG)
        except OSError as error:
            if error.errno == errno.EADDRNOTAVAIL and address == ANY_ADDRESS6:
                opened.pop().close()  # IPv6 is switched off
                continue
            _BoundSockets(tuple(opened)).close()
            if error.errno == errno.EADDRNOTAVAIL:
                raise InvalidArgument(
                    f"{binding.host_ip} is not an address of this host", field="HostIp"
                ) from error
            return None
    return _BoundSockets(tuple(opened))


def _socket(protocol: str, family: int) -> socket.socket:
    domain = {4: socket.AF_INET, 6: socket.AF_INET6}[family]
    match protocol:
        case "udp":
            opened = socket.socket(domain, socket.SOCK_DGRAM)
            if family == 6:
                udp_proxy.enable_packet_info(opened)
            else:  # datagrams that arrive before the rules exist must not fill the buffer
                opened.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1)
        case "sctp":
            opened = socket.socket(domain, socket.SOCK_STREAM, socket.IPPROTO_SCTP)
        case _:
            opened = socket.socket(domain, socket.SOCK_STREAM)
            opened.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if family == 6:
        opened.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
    return opened
