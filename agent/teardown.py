"""Removes a stopped host's devices and firewall rules by link prefix, for `shoal uninstall`."""

import asyncio
import contextlib
import sys
from ipaddress import IPv4Network

from agent.floating_ip import handover
from agent.floating_ip.lan import remove_floating_ips
from agent.mesh.device import MeshDevice
from agent.network.host_network import HostNetwork
from agent.network.link_plan import KernelNames

_ANY_SUBNET = IPv4Network("192.0.2.0/24")  # devices and rules are found by their names

if __name__ == "__main__":
    remove_floating_ips()
    asyncio.run(HostNetwork(prefix=sys.argv[1], local_subnet=_ANY_SUBNET).destroy())
    with contextlib.closing(MeshDevice(sys.argv[1])) as mesh:
        mesh.remove()
    handover.apply(handover.removal(KernelNames(sys.argv[1])))
