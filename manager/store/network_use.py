"""The IP addresses that an object holds, and the networks where it waits for one.

A task that has ended uses none, although its record still lists them. `tables` adds these
claims up for each network. Pure.
"""

import msgspec

from manager.state.view import NetworkUse
from shoal.model.formats.addresses import address_to_int, family_of
from shoal.model.ids import NetworkID, ServiceID
from shoal.model.objects import Service, StoredObject, Task
from shoal.model.states import TaskState


class NetworkClaims(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The IP addresses that an object holds, and the networks where it waits for one.

    Attributes:
        addresses: (network, address).
        waiting: the service whose task waits on the networks in `waits_for`.
    """

    addresses: tuple[tuple[NetworkID, str], ...] = ()
    waits_for: tuple[NetworkID, ...] = ()
    waiting: ServiceID = ServiceID("")

    @property
    def networks(self) -> tuple[NetworkID, ...]:
        """The networks where the object holds or awaits an IP address."""
        found = dict.fromkeys(network for network, _ in self.addresses)
        return tuple(found | dict.fromkeys(self.waits_for))

    def minus(self, other: NetworkClaims) -> NetworkClaims:
        """Return the claims that `other` does not have."""
        same = self.waiting == other.waiting
        return NetworkClaims(
            addresses=tuple(pair for pair in self.addresses if pair not in other.addresses),
            waits_for=tuple(n for n in self.waits_for if not same or n not in other.waits_for),
            waiting=self.waiting,
        )


NO_CLAIMS = NetworkClaims()


def claims_of(obj: StoredObject | None) -> NetworkClaims:
    """Return the IP addresses that a task or service holds or is waiting for."""
    match obj:
        case Task():
            return _claims_of_task(obj)
        case Service() if obj.endpoint.virtual_ips:
            ips = obj.endpoint.virtual_ips
            return NetworkClaims(addresses=tuple((ip.network_id, ip.addr) for ip in ips))
        case _:
            return NO_CLAIMS


def _claims_of_task(task: Task) -> NetworkClaims:
    if task.ended:
        return NO_CLAIMS
    if task.networks:
        return NetworkClaims(
            addresses=tuple(
                (attachment.network_id, address)
                for attachment in task.networks
                for address in attachment.addresses
            )
        )
    if task.status.state is TaskState.NEW and task.status.err and task.attached is None:
        if not task.wanted:
            return NO_CLAIMS
        targets = dict.fromkeys(
            NetworkID(attachment.target) for attachment in task.spec.networks
        )
        return NetworkClaims(waits_for=tuple(targets), waiting=task.service_id)
    return NO_CLAIMS


def add_claims(use: NetworkUse, claims: NetworkClaims, network: NetworkID, sign: int) -> None:
    """Add the claims on one network to its totals (sign 1), or subtract them (sign -1)."""
    for where, address in claims.addresses:
        if where != network:
            continue
        number = address_to_int(address)
        if sign > 0 and number not in use.taken:
            use.last[family_of(address)] = number
        add_count(use.taken, number, sign)
    if network in claims.waits_for:
        add_count(use.waiting, claims.waiting, sign)


def add_count[K](counts: dict[K, int], key: K, by: int) -> None:
    """Add to a counter; remove it if it becomes zero."""
    value = counts.get(key, 0) + by
    if value:
        counts[key] = value
    else:
        counts.pop(key, None)
