"""Host-local networks (bridge, macvlan, ipvlan), as the engine stores them. Pure.

Docker's default network `bridge` is not one of them: it always exists, and `reconciler` creates
it.
"""

from collections.abc import Mapping
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Literal

import msgspec

from shoal.model.formats.numbers import parse_integer_in_range

Driver = Literal["bridge", "macvlan", "ipvlan"]
LAST_VLAN = 4094
ON_LINK = ("0.0.0.0", "::")  # noqa: S104 - nothing is bound to them
"""Gateway values that mean an on-link default route."""


class Pool(msgspec.Struct, frozen=True, kw_only=True):
    """One subnet of a network.

    Attributes:
        gateway: "" if containers reach nothing outside of the subnet.
        within: the part that containers get addresses from; "" is the whole subnet.
        reserved: addresses that no container gets.
    """

    subnet: str
    gateway: str = ""
    within: str = ""
    reserved: tuple[str, ...] = ()

    @property
    def network(self) -> IPv4Network | IPv6Network:
        return ip_network(self.subnet)


class LocalNetwork(msgspec.Struct, frozen=True, kw_only=True):
    """A network of this host.

    Attributes:
        number: part of the bridge's name; unique on the host.
        bridge: the bridge's name, if the user chose one.
        pools: IPv4 first; macvlan and ipvlan networks may have several of a family.
        internal: no traffic leaves or enters the network.
        masquerade: traffic that leaves gets the host's address, or those of `sources`.
        isolated: containers reach each other by published ports only.
        mtu: 0 for a bridge that follows the host's default route.
        parent: the host's link for macvlan and ipvlan; without one, the network is an isolated
            bridge.
        mode, flag: of macvlan and ipvlan, by the kernel's names.
    """

    id: str
    name: str
    number: int
    bridge: str = ""
    driver: Driver = "bridge"
    pools: tuple[Pool, ...]
    internal: bool = False
    masquerade: bool = True
    isolated: bool = False
    mtu: int = 1500
    parent: str = ""
    mode: str = ""
    flag: str = ""
    sources: tuple[str, ...] = ()

    @property
    def has_bridge(self) -> bool:
        """Whether the network is a bridge on the host."""
        return self.driver == "bridge" or not self.parent

    @property
    def has_ipv6(self) -> bool:
        return any(pool.network.version == 6 for pool in self.pools)

    @property
    def is_l3(self) -> bool:
        """Whether ipvlan routes the containers' packets on the host (modes l3 and l3s)."""
        return self.mode in ("l3", "l3s")


def interface_type(driver: str, options: Mapping[str, str]) -> tuple[Driver, str, str]:
    """Return the kernel's driver, mode and flag for a network driver and its options."""
    if driver == "macvlan":
        return "macvlan", options.get("macvlan_mode", "bridge"), ""
    if driver == "ipvlan":
        flag = options.get("ipvlan_flag", "bridge")
        return "ipvlan", options.get("ipvlan_mode", "l2"), flag
    return "bridge", "", ""


class Vlan(msgspec.Struct, frozen=True, kw_only=True):
    """A VLAN interface on the parent link `lower`."""

    name: str
    lower: str
    number: int


def parse_vlan(parent: str) -> Vlan | None:
    """Parse a parent name such as `eth0.50` as a VLAN; None for other names."""
    lower, _, number = parent.partition(".")
    if lower and parse_integer_in_range(number, 1, LAST_VLAN):
        return Vlan(name=parent, lower=lower, number=int(number))
    return None
