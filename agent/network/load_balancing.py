"""Computes the backends of each virtual IP, and the changes that apply them. Pure.

A virtual IP has two ranges of numbered backends, and picks one at random from the active range.
A change writes the new backends to the other range and then switches to it, so packets in
flight still find the old backends. The next change deletes those. `nftables.vip_rules` turns
the changes into rules.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from ipaddress import ip_address

import msgspec

from shoal.model.assignment import NetworkEndpoint, NetworkService

MAX_BACKENDS = 1 << 15
"""How many backends a virtual IP can have: the size of a range."""

Backends = tuple[str, ...]
HOLD: Backends = ("hold",)
"""Stands in for an empty backend list; new TCP connections then wait for a backend."""


class VipState(msgspec.Struct, frozen=True, kw_only=True):
    """A virtual IP as it is in the kernel.

    Attributes:
        half: which of the two backend ranges is active, 0 or 1.
        stale_backends: how many old backends are still in the other range.
        held: there is no backend, and new TCP connections wait for one.
    """

    address: str
    half: int
    backends: Backends
    stale_backends: int = 0
    held: bool = False

    @property
    def target(self) -> Backends:
        """The virtual IP's backends, or `HOLD`."""
        return HOLD if self.held else self.backends


class VipChange(msgspec.Struct, frozen=True):
    """A change of one virtual IP; `old` is None on creation, `new` is None on removal."""

    old: VipState | None
    new: VipState | None

    def removed_backends(self) -> Iterator[tuple[str, str]]:
        """Yield (virtual IP, backend) for each backend that this change removes."""
        if self.old is not None:
            kept = set(self.new.backends) if self.new is not None else set()
            for backend in self.old.backends:
                if backend not in kept:
                    yield self.old.address, backend


def virtual_ips(
    service: NetworkService, endpoints: Iterable[NetworkEndpoint]
) -> dict[str, Backends]:
    """Return a service's virtual IPs on a network, each with its serving backends."""
    return virtual_ips_to(service, [endpoint for endpoint in endpoints if endpoint.serving])


def virtual_ips_to(
    service: NetworkService, endpoints: Sequence[NetworkEndpoint]
) -> dict[str, Backends]:
    """Return a service's virtual IPs on a network, each with these endpoints as backends."""
    found: dict[str, Backends] = {}
    for address in service.virtual_ips:
        own = canonical(address)
        wanted = family(own)
        backends = {
            canonical(ip)
            for endpoint in endpoints
            for ip in endpoint.addresses
            if family(ip) == wanted
        }
        found[own] = tuple(sorted(backends)[:MAX_BACKENDS])
    return found


def changed_backends(
    old: Mapping[str, Backends], new: Mapping[str, Backends]
) -> dict[str, Backends | None]:
    """Return the virtual IPs whose backends changed; None marks a removed one."""
    found: dict[str, Backends | None] = {
        address: backends for address, backends in new.items() if old.get(address) != backends
    }
    return found | dict.fromkeys(address for address in old if address not in new)


def plan_changes(
    current: Mapping[str, VipState], wanted: Mapping[str, Backends | None]
) -> tuple[VipChange, ...]:
    """Return the changes for these virtual IPs (None: remove); others stay as they are."""
    found: list[VipChange] = []
    for address, target in wanted.items():
        old = current.get(address)
        if target is None:
            if old is not None:
                found.append(VipChange(old, None))
        elif old is None or old.target != target:
            new = VipState(
                address=address,
                half=1 - old.half if old else 0,
                backends=() if target == HOLD else target,
                stale_backends=len(old.backends) if old else 0,
                held=target == HOLD,
            )
            found.append(VipChange(old, new))
    return tuple(found)


def apply_changes(
    current: Mapping[str, VipState], done: Iterable[VipChange]
) -> dict[str, VipState]:
    """Return the state after these changes."""
    after = dict(current)
    for change in done:
        if change.new is not None:
            after[change.new.address] = change.new
        elif change.old is not None:
            del after[change.old.address]
    return after


def parse_vip_state(address: str, half: int, count: int, keys: dict[int, str]) -> VipState:
    """Return the state of a virtual IP as read from the kernel.

    Args:
        address: the virtual IP.
        half: the range in use.
        count: how many backends it picks from.
        keys: the backends in both ranges, by number.

    Raises:
        ValueError: the kernel's state is not one that this agent writes.
    """
    start = half * MAX_BACKENDS
    backends = tuple(keys[key] for key in range(start, start + count) if key in keys)
    stale_backends = len(keys) - len(backends)
    other = (1 - half) * MAX_BACKENDS
    if len(backends) != count or any(other + n not in keys for n in range(stale_backends)):
        raise ValueError(f"the rules of {address} have an unexpected layout")
    return VipState(
        address=address, half=half, backends=backends, stale_backends=stale_backends
    )


def family(address: str) -> int:
    """Return an address's IP version, 4 or 6."""
    return 6 if ":" in address else 4


@lru_cache(maxsize=8192)
def canonical(address: str) -> str:
    """Return an IP address in canonical form."""
    return str(ip_address(address))


@lru_cache(maxsize=8192)
def packed(address: str) -> bytes:
    """Return the bytes of an address."""
    return ip_address(address).packed
