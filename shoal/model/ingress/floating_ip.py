"""The floating IP: one IP address on a LAN, which keepalived moves between the nodes. Pure."""

from collections.abc import Mapping
from enum import StrEnum
from ipaddress import IPv6Address, ip_address

import msgspec

from shoal.model.container import Mount
from shoal.model.errors import InvalidArgument
from shoal.model.formats.json_names import FullJSON
from shoal.model.nodes.public_addresses import is_private
from shoal.model.objects import KeyedObject
from shoal.model.spec.task import ContainerSpec, Privileges

FLOATING_SERVICE = "shoal-floating-ip"
ADDRESS_LABEL = "io.shoal.floating-ip"
"""Node or container label that Shoal sets (`ADDRESS`): The node can hold this [floating
IP](docs/guides/keep-a-site-reachable.md#use-a-floating-ip).

The containers are keepalived's.
"""
LAN_LABEL = "io.shoal.floating-ip.lan"
"""Node label that Shoal sets (`ADDRESS`): The node's own IP address in the floating IP's
subnet.
"""
FLOATING_LABELS = (ADDRESS_LABEL, LAN_LABEL)
PLAN_ID = "floating-ip/plan"
INSTALL_COMMAND = "sudo apt-get install --no-install-recommends keepalived"
REMOVE_COMMAND = "shoal ingress on --floating-ip ''"
RESTORED = "paused after a restore until `shoal ingress on`"
SETTLE_SECONDS = 10.0
"""How long no holder, or two of them, are part of a move rather than a problem."""
KEEPALIVED_OPTIONS = ContainerSpec(
    read_only=True,
    mounts=(Mount(type="tmpfs", target="/run"),),
    capability_drop=("ALL",),
    capability_add=("CAP_NET_ADMIN", "CAP_NET_RAW"),
    privileges=Privileges(no_new_privileges=True),
)


class FloatingIP(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The address of `shoal ingress on --floating-ip`; kept while the ingress is off.

    A singleton, under the key `shoal.model.ingress.settings.SETTINGS`.

    Attributes:
        is_restored: `shoal restore` has paused it, since the old cluster may still run.
    """

    table = "floating-ip"

    address: str
    is_restored: bool = False


class Candidate(msgspec.Struct, frozen=True):
    """A node that can hold the address. It sends VRRP from `vrrp_address`."""

    lan_address: str
    vrrp_address: str


class FloatingPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The content of the secret `PLAN_ID`, for one node.

    Attributes:
        address: empty if the cluster wants none.
        candidates: in the same order for all nodes; the first is the first choice.
        own: this node's index in them; None if it is no candidate any more.
        is_leaving: the node is shutting down.
        is_restored: only a keepalived that replaces one of this host may start.
        may_keep: a stopping task goes on until another node has taken the address.
        down: the VRRP addresses of the candidates that are down. They get no new routes.
    """

    address: str = ""
    candidates: tuple[Candidate, ...] = ()
    own: int | None = None
    is_leaving: bool = False
    is_restored: bool = False
    may_keep: bool = False
    down: tuple[str, ...] = ()


class Role(StrEnum):
    """What a node's keepalived does."""

    HOLDER = "holder"
    STANDBY = "standby"
    WAITING = "waiting"
    """Must not take the address yet."""
    NONE = "none"
    """Does not run."""
    UNKNOWN = "unknown"
    """The node does not respond."""


class FloatingReport(FullJSON, frozen=True, kw_only=True):
    """What an agent knows about an IP address.

    Attributes:
        lan: this host's address, with the prefix length, in the subnet that contains it.
        networks: all subnets in which this host could hold an address.
        is_own: an interface has the address, and not from Shoal's keepalived.
        answered_by: the MAC address that has answered an ARP probe, if one was asked for.
        seconds: since `role` or `hears_holder` has changed.
        is_apart: it hears the holder, but its LAN does not have the address.
        note: why this host waits, or would rather not hold the address.
        heard: the VRRP addresses from which adverts arrive, and for how many seconds.
        ignores_priority: its keepalived does not use the priority that the agent sets.
        rival: the MAC address of another machine that has the address while this host holds it.
    """

    lan: str = ""
    networks: tuple[str, ...] = ()
    has_keepalived: bool = False
    is_own: bool = False
    answered_by: str = ""
    role: str = Role.NONE
    hears_holder: bool = False
    is_apart: bool = False
    seconds: float = 0.0
    note: str = ""
    heard: Mapping[str, float] = {}
    ignores_priority: bool = False
    rival: str = ""


class FloatingIPRequest(FullJSON, frozen=True, kw_only=True):
    """Sets the floating IP. `node_label` is that of the ingress, if it is about to change."""

    address: str
    node_label: str | None = None


class FloatingNode(FullJSON, frozen=True, kw_only=True):
    """A node's part in the floating IP; see `FloatingReport`."""

    name: str
    role: str
    note: str = ""
    is_starting: bool = False
    is_apart: bool = False
    hears_holder: bool = False
    seconds: float = 0.0
    ignores_priority: bool = False
    rival: str = ""


class FloatingIPStatus(FullJSON, frozen=True, kw_only=True):
    """The floating IP, as the nodes report it now.

    Attributes:
        address: empty if none is set.
        is_active: false while the ingress is off, or `is_paused` until a take-over.
        is_restored: no further keepalived starts until `shoal ingress on`.
        holders: names of nodes; exactly one, unless something is wrong. A node that is down or
            silent is among them if another one receives its adverts.
    """

    address: str = ""
    is_active: bool = False
    is_paused: bool = False
    is_restored: bool = False
    holders: tuple[str, ...] = ()
    nodes: tuple[FloatingNode, ...] = ()


def address_of_task(service: str, container: ContainerSpec | None) -> str:
    """Return the floating IP of keepalived's service; "" for any other service."""
    is_named = service == FLOATING_SERVICE
    return container.labels.get(ADDRESS_LABEL, "") if is_named and container else ""


def without_floating_labels(labels: Mapping[str, str]) -> dict[str, str]:
    """Return a node's labels, except those that the leader maintains."""
    return {key: value for key, value in labels.items() if key not in FLOATING_LABELS}


def floating_advice(address: str, verb: str) -> str:
    """Return what the DNS needs for visitors to use the floating IP."""
    advice = f"{verb} DNS A records for the floating IP {address}."
    if is_private(address):
        advice += (
            " For visitors from the internet, let the router forward ports 80 and 443 to it."
        )
    return advice


def check_floating_address(text: str) -> None:
    """Raise `InvalidArgument` unless this is an IPv4 address that a machine can have."""
    try:
        address = ip_address(text)
    except ValueError:
        raise InvalidArgument(
            f"--floating-ip {text[:60]!r}: give a free IPv4 address of the nodes' LAN, without"
            " a prefix length, such as 192.168.1.50"
        ) from None
    if isinstance(address, IPv6Address):
        raise InvalidArgument(
            f"--floating-ip {text[:60]!r}: IPv6 is not supported. Give a free IPv4 address of"
            " the nodes' LAN; for IPv6, create an AAAA record for each node"
        )
    if any(
        (address.is_loopback, address.is_multicast, address.is_reserved, address.is_unspecified)
    ):
        raise InvalidArgument(
            f"--floating-ip {text}: no machine on a LAN can have this address. Give a free one"
            " of the nodes' LAN, such as 192.168.1.50"
        )
