"""macvlan and ipvlan networks: container interfaces on a parent link of the host.

Some kernels lack these drivers, and some links cannot be a parent. `probe` finds out by
creating a device, so that such a network is refused at its creation and not at a container's
start.
"""

import errno
from collections.abc import Mapping

from agent.network.local_networks import LocalNetwork, Vlan, parse_vlan
from agent.network.netlink import link_requests
from agent.network.netlink import rtnetlink as rt
from agent.network.netlink.channel import Channel
from shoal.model.errors import Conflict, FailedPrecondition, InvalidArgument, Unimplemented

_PROBE_MAC = "02:42:00:00:00:01"
_NO_SUCH_KIND = (errno.EOPNOTSUPP, errno.ENODEV, errno.EAFNOSUPPORT)


def child_device(
    network: LocalNetwork, links: Mapping[str, rt.Link]
) -> link_requests.ChildDevice:
    """Describe a container's interface; FailedPrecondition if the parent link is missing."""
    parent = links.get(network.parent)
    if parent is None:
        raise FailedPrecondition(
            f"network {network.name}: this host has no link {network.parent} to use as its"
            " parent"
        )
    mtu = min(network.mtu, parent.mtu)
    return link_requests.ChildDevice(
        kind=network.driver, parent=parent, mode=network.mode, flag=network.flag, mtu=mtu
    )


def probe(
    channel: Channel, name: str, network: LocalNetwork, links: Mapping[str, rt.Link]
) -> None:
    """Check kernel support by creating and deleting a test device called `name`.

    Raises:
        InvalidArgument: the parent link does not exist or cannot be a parent.
        Unimplemented: the kernel lacks the driver.
        Conflict: the parent has devices of the other kind, or is a port of a bridge.
    """
    vlan = parse_vlan(network.parent)
    if network.parent in links:
        _probe(channel, name, network, links)
    elif vlan is not None and vlan.lower in links:
        channel.apply([link_requests.new_vlan(vlan, links[vlan.lower])])
        try:
            _probe(channel, name, network, _links_with(channel, links, vlan))
        finally:
            channel.apply([link_requests.delete_link(vlan.name)])
    else:
        raise InvalidArgument(
            f"parent {network.parent!r}: this host has no such link, nor one that a VLAN of"
            " that name could be on (eth0.50 is VLAN 50 on eth0)",
            field="Options.parent",
        )


def _links_with(
    channel: Channel, links: Mapping[str, rt.Link], vlan: Vlan
) -> Mapping[str, rt.Link]:
    """Return the links plus a newly created VLAN; Unimplemented if the kernel has no VLANs."""
    try:
        return {**links, vlan.name: rt.parse_link(channel.get(*rt.link_named(vlan.name)))}
    except OSError as error:
        raise Unimplemented(
            f"the kernel of this host has no VLANs for parent {vlan.name}: load its module"
            " 8021q"
        ) from error


def _probe(
    channel: Channel, name: str, network: LocalNetwork, links: Mapping[str, rt.Link]
) -> None:
    try:
        channel.apply(
            [link_requests.new_child_device(name, child_device(network, links), _PROBE_MAC)]
        )
    except OSError as error:
        if error.errno in _NO_SUCH_KIND:
            raise Unimplemented(
                f"the kernel of this host has no {network.driver}: load its module, or use a"
                " bridge network"
            ) from error
        if error.errno == errno.EBUSY:
            raise Conflict(
                f"parent {network.parent} cannot carry {network.driver}: it has devices of"
                " another kind, or is a port of a bridge"
            ) from error
        if error.errno == errno.EINVAL:
            raise InvalidArgument(
                f"parent {network.parent} cannot carry {network.driver} in mode {network.mode}",
                field="Options.parent",
            ) from error
        raise
    finally:
        channel.apply([link_requests.delete_link(name)])
