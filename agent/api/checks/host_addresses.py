"""`/shoal/host-addresses`: reports whether this host can open ports on IP addresses."""

import socket
from ipaddress import ip_address

from aiohttp import web

from shoal.common.cluster.host_addresses import is_floating_ip, is_own_address
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import handles
from shoal.model.api.routes import shoal_routes
from shoal.model.apps.port_addresses import MAX_ADDRESSES, AddressState
from shoal.model.errors import InvalidArgument
from shoal.model.formats.addresses import is_ip_address


class HostAddressHandlers:
    """Handler that reports the `AddressState` of IP addresses."""

    @handles(shoal_routes.HOST_ADDRESSES)
    async def states(self, call: Call) -> web.StreamResponse:
        addresses = call.texts("address")
        if len(addresses) > MAX_ADDRESSES or not all(map(is_ip_address, addresses)):
            raise InvalidArgument(
                f"address: give at most {MAX_ADDRESSES} IP addresses", field="address"
            )
        return call.json({address: address_state(address) for address in addresses})


def address_state(address: str) -> AddressState:
    """Return the state of an IP address on this host; no packet is sent."""
    if is_floating_ip(address):  # a task must not be tied to the present holder
        return AddressState.MISSING
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError, UnicodeError, TypeError:  # the last two for an odd IPv6 scope
        return AddressState.MISSING
    is_own = is_own_address(address) and (family == socket.AF_INET or _is_source(address))
    return AddressState.OWN if is_own else AddressState.BINDABLE


def _is_source(address: str) -> bool:
    """Whether the kernel reaches an IPv6 address from itself; it checks no bound source."""
    try:
        with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as probe:
            probe.connect((address, 9))
            return ip_address(probe.getsockname()[0]) == ip_address(address)
    except OSError:
        return False
