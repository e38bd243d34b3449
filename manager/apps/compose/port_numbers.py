"""The host port numbers of published ports, and finding a free one. Pure."""

from collections import defaultdict
from collections.abc import Iterable

from msgspec.structs import replace

from manager.apps.compose.app_spec import Port
from shoal.model.run_options import AddressPort

LAST_PORT = 65535


def number_of(port: Port) -> int:
    return port.published if isinstance(port, AddressPort) else port.published_port


def with_number(port: Port, number: int) -> Port:
    if isinstance(port, AddressPort):
        return replace(port, published=number)
    return replace(port, published_port=number)


class UsedPorts:
    """A set of host ports, whatever their IP addresses."""

    def __init__(self, ports: Iterable[Port] = ()) -> None:
        self._is_used = defaultdict[str, bytearray](lambda: bytearray(LAST_PORT + 1))
        self.add(ports)

    def add(self, ports: Iterable[Port]) -> None:
        for port in ports:
            self.add_number(port.protocol or "tcp", number_of(port))

    def add_number(self, protocol: str, number: int) -> None:
        if number <= LAST_PORT:
            self._is_used[protocol][number] = True

    def has(self, protocol: str, number: int) -> bool:
        return bool(self._is_used[protocol][number])

    def first_free(self, protocol: str, numbers: range) -> int | None:
        found = self._is_used[protocol].find(False, numbers.start, numbers.stop)
        return found if found >= 0 else None
