"""Alternative ports for a cluster created next to a Docker Swarm, which uses the defaults.

They only replace defaults, never an explicit setting. `advertise` stores the choice, so a
cluster keeps them after the Swarm is removed.
"""

import socket

from msgspec.structs import replace

from shoal.common.host.config import HostConfig
from shoal.common.host.ports import is_free, port_owner

USUAL = HostConfig()
BESIDE_SWARM = HostConfig(port=3377, join_port=3378, agent_port=7947, vxlan_port=4790)
_SETTINGS = ("port", "join_port", "agent_port", "vxlan_port")


def is_swarm_here() -> bool:
    """Whether this host is a Docker Swarm node, whose gossip also uses 7946/udp."""
    if is_free(USUAL.agent_port, socket.SOCK_STREAM):
        return False
    return (
        not is_free(USUAL.agent_port, socket.SOCK_DGRAM)
        or port_owner(USUAL.agent_port).name == "dockerd"
    )


def beside_swarm(config: HostConfig) -> HostConfig:
    usual = [name for name in _SETTINGS if getattr(config, name) == getattr(USUAL, name)]
    return replace(config, **{name: getattr(BESIDE_SWARM, name) for name in usual})


def describe_ports(config: HostConfig) -> str:
    return (
        f"Shoal leaves Docker Swarm's ports alone: it uses {config.port}/tcp (managers),"
        f" {config.join_port}/tcp (joining), {config.agent_port}/tcp (agents) and"
        f" {config.vxlan_port}/udp (VXLAN)"
    )


def ports_notice(config: HostConfig) -> str:
    """Describe the ports a new host will use; "" if they are the defaults."""
    return describe_ports(beside_swarm(config)) if is_swarm_here() else ""
