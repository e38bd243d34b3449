"""The floating IP in `shoal ingress on` and `status`."""

from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.tables import print_table
from shoal.model.api.routes.shoal_routes import (
    FLOATING_IP_REMOVE,
    FLOATING_IP_SET,
    FLOATING_IP_STATUS,
)
from shoal.model.backups.take_over import TAKE_OVER_COMMAND
from shoal.model.errors import ClusterError, FailedPrecondition
from shoal.model.ingress.floating_ip import (
    REMOVE_COMMAND,
    RESTORED,
    FloatingIPRequest,
    FloatingIPStatus,
    Role,
    check_floating_address,
)

_WAIT_SECONDS, _STANDBY_SECONDS = 60.0, 10.0
_STEADY_SECONDS = 2.0
"""Nodes that start together can take the address from each other in their first election."""


async def floating_status(client: Client) -> FloatingIPStatus:
    return await client.get(FLOATING_IP_STATUS.path(), FloatingIPStatus)


async def address_to_set(client: Client, given: str | None, node_label: str) -> str | None:
    """Return the checked value of `--floating-ip`; without one, an address to resume."""
    if given is not None:
        if given:
            await _check(client, given, node_label)
        return given
    if not (status := await floating_status(client)).is_restored:
        return None
    try:
        await _check(client, status.address, node_label)
    except ClusterError as error:
        raise FailedPrecondition(
            f"the floating IP stays paused: {error}. To do without it: `{REMOVE_COMMAND}`"
        ) from error
    return status.address


async def _check(client: Client, address: str, node_label: str) -> None:
    """Raise if the cluster would refuse the address."""
    check_floating_address(address)
    request = FloatingIPRequest(address=address, node_label=node_label)
    await client.call(
        "POST", FLOATING_IP_SET.path(), FloatingIPStatus, query={"check": "1"}, body=request
    )


async def set_floating_ip(client: Client, address: str) -> None:
    """Set the address, or remove the floating IP if it is empty."""
    if address:
        request = FloatingIPRequest(address=address)
        await client.call("POST", FLOATING_IP_SET.path(), FloatingIPStatus, body=request)
    elif previous := (await floating_status(client)).address:
        await client.call("DELETE", FLOATING_IP_REMOVE.path(), FloatingIPStatus)
        print(f"The floating IP {previous} is removed. Point your router or DNS to a node.")


async def await_holder(client: Client) -> FloatingIPStatus:
    """Wait until one node holds the floating IP, if there is one, and the others stand by."""
    last, held_since, follower = None, 0.0, Follower("shoal ingress status")
    while (status := await follower.poll(floating_status, client)).is_active:
        waited = follower.waited
        if last is None or status.holders != last.holders:
            last, held_since = status, waited
        is_starting = any(node.is_starting for node in status.nodes)
        if len(status.holders) == 1 and (not is_starting or waited >= _STANDBY_SECONDS):
            if waited - held_since >= _STEADY_SECONDS or waited >= _WAIT_SECONDS:
                break
        elif waited >= _WAIT_SECONDS:
            raise FailedPrecondition(_failure(status))
    return status


def _failure(status: FloatingIPStatus) -> str:
    what = "no node holds"
    if status.holders:
        what = f"{' and '.join(status.holders)} do not receive each other's VRRP, and each hold"
    notes = "".join(f"  {node.name}: {node.note or node.role}\n" for node in status.nodes)
    return (
        f"the ingress is on, but {what} the floating IP {status.address}:\n{notes}The nodes"
        f" keep trying: see `shoal ingress status`. To remove the address: `{REMOVE_COMMAND}`"
    )


def print_floating_ip(status: FloatingIPStatus) -> None:
    if not status.address:
        return
    subject = f"The floating IP {status.address}"
    if status.is_paused:
        print(f"\n{subject} is paused. If the old cluster is gone, run `{TAKE_OVER_COMMAND}`.")
    elif not status.is_active:
        print(f"{subject} is not in use until `shoal ingress on`.")
    else:
        is_heard = any(node.hears_holder for node in status.nodes)
        nobody = "a node that does not respond" if is_heard else "no node"
        print(f"\n{subject} is held by {' and '.join(status.holders) or nobody}.\n")
        rows = [(n.name, "-" if n.role == Role.NONE else n.role, n.note) for n in status.nodes]
        print_table(("NODE", "FLOATING IP", "NOTE"), rows)
        if status.is_restored:
            print(f"\nIt is {RESTORED}: keepalived starts on no further node.")
