"""Which nodes have the IP addresses that an app publishes ports on.

`GET /shoal/host-addresses?address=...` returns an agent's `AddressState` for each address.
"""

from collections.abc import Mapping
from enum import StrEnum
from ipaddress import ip_address

from shoal.model.ids import NodeID
from shoal.model.objects import KeyedObject
from shoal.model.run_options import address_ports
from shoal.model.spec.service import ServiceSpec

MAX_ADDRESSES = 50
"""Maximum number of addresses per request."""


class AddressState(StrEnum):
    """Whether a host can open a port on an IP address."""

    OWN = "own"
    BINDABLE = "bindable"
    """No interface has it, but a port can be opened on it, as with `ip_nonlocal_bind`."""
    MISSING = "missing"


AddressSurvey = Mapping[str, Mapping[NodeID, AddressState]]
"""By IP address, its state on each node for which that is known."""


class PortAddresses(KeyedObject, frozen=True, kw_only=True, gc=False):
    """What the nodes last said about an app's addresses, keyed by app name."""

    table = "port-addresses"
    states: AddressSurvey


def node_addresses(spec: ServiceSpec) -> list[str]:
    """Return the IP addresses of a service's ports, without those that every host has."""
    parsed = (ip_address(port.address) for port in address_ports(spec.labels))
    return sorted({str(ip) for ip in parsed if not (ip.is_loopback or ip.is_unspecified)})
