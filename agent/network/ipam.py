"""The IP address pool of one subnet: which addresses are in use, and by which owner.

Addresses are allocated in ascending order, so a stopped container's address stays free as long
as possible. Nothing is stored on disk: after a restart, `take` restores the pool from running
containers' records.
"""

from collections.abc import Collection, Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network

from shoal.model.errors import ResourceExhausted

Address = IPv4Address | IPv6Address
Network = IPv4Network | IPv6Network


def link_local_of(mac: str) -> str:
    """Derive the IPv6 link-local address from a MAC address (EUI-64)."""
    octets = bytes.fromhex(mac.replace(":", "").replace("-", ""))
    identifier = bytes([octets[0] ^ 2, *octets[1:3], 0xFF, 0xFE, *octets[3:]])
    return f"{IPv6Address('fe80::') + int.from_bytes(identifier)}/64"


class AddressPool:
    """The addresses of a subnet except network, gateway and broadcast address.

    Args:
        subnet: users may ask for any address in it.
        gateway: the first address unless given.
        within: the part of the subnet that `allocate` chooses from.
        reserved: addresses that no container gets.
    """

    def __init__(
        self,
        subnet: Network,
        *,
        gateway: Address | None = None,
        within: Network | None = None,
        reserved: Iterable[Address] = (),
    ) -> None:
        self.subnet = subnet
        self.gateway = gateway or subnet.network_address + 1
        within = within or subnet
        self._first = int(within.network_address)
        self._count = within.num_addresses
        self._reserved = {subnet.network_address, self.gateway, *reserved}
        if subnet.version == 4:
            self._reserved.add(subnet.broadcast_address)
        reserved_count = sum(1 for address in self._reserved if address in within)
        self._size = max(0, self._count - reserved_count)
        self._next = 0
        self._taken: dict[Address, str] = {}

    @property
    def has_free_address(self) -> bool:
        """Whether `allocate` has an address left."""
        return sum(1 for e in self._taken if self._offset(e) is not None) < self._size

    def is_free(self, address: Address) -> bool:
        """Whether `allocate` could return this address."""
        in_range = address in self.subnet and self._offset(address) is not None
        return in_range and address not in self._taken and address not in self._reserved

    def allocate(
        self, owner: str, preferred: Iterable[Address] = (), avoided: Collection[Address] = ()
    ) -> Address:
        """Allocate an address, preferably from `preferred`; ResourceExhausted if full.

        An `avoided` address is allocated only if no other is free.
        """
        if not self.has_free_address:
            raise ResourceExhausted(
                f"no free address in {self.subnet}: all {self._size} are in use on this host"
            )
        for address in preferred:
            if self.is_free(address) and address not in avoided:
                self.take(owner, address)
                return address
        to_skip = set(avoided)
        while True:
            address = self.subnet.network_address.__class__(self._first + self._next)
            self._next = (self._next + 1) % self._count
            if address in to_skip:
                to_skip.remove(address)
            elif address not in self._taken and address not in self._reserved:
                self._taken[address] = owner
                return address

    def take(self, owner: str, address: Address) -> bool:
        """Mark an address as used by `owner`; False if it is taken or not in the pool."""
        if address not in self.subnet or address in self._reserved:
            return False
        if self._taken.setdefault(address, owner) != owner:
            return False
        offset = self._offset(address)
        if offset is not None:
            self._next = max(self._next, (offset + 1) % self._count)
        return True

    def _offset(self, address: Address) -> int | None:
        """Return an address's index in the allocation range; None if outside it."""
        offset = int(address) - self._first
        return offset if 0 <= offset < self._count else None

    def free(self, address: Address) -> None:
        """Free an address; do nothing if it is not in use."""
        self._taken.pop(address, None)

    def __len__(self) -> int:
        return len(self._taken)
