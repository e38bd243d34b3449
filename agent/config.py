"""Paths, names and networks that the agent derives from the host's configuration. Pure.

Names of kernel objects contain the instance name, so that several agents can run on one
machine.
"""

from ipaddress import IPv4Network
from pathlib import Path

import msgspec

from shoal.common.host.config import HostConfig
from shoal.model.nodes import state_records


class AgentConfig(msgspec.Struct, frozen=True, kw_only=True):
    """This agent's file locations and the names of its kernel objects.

    Attributes:
        socket: of the Engine API.
        read_only_socket: of the read-only Engine API (`agent.api.listeners.read_only_socket`).
        manager_socket: of the manager on this host; exists only while one runs here.
        link_prefix: the prefix of all network interfaces that the agent creates.
        local_subnet: of Docker's network `bridge` (`agent.network.default_bridge`).
    """

    host: HostConfig
    local_subnet: str = "172.29.0.0/16"

    @property
    def state(self) -> Path:
        return Path(self.host.state)

    @property
    def run(self) -> Path:
        return Path(self.host.run)

    @property
    def containers(self) -> Path:
        return self.state / state_records.CONTAINERS

    @property
    def images(self) -> Path:
        return self.state / "images"

    @property
    def builds(self) -> Path:
        return self.state / "tmp"

    @property
    def build_caches(self) -> Path:
        return self.state / "build-caches"

    @property
    def volumes(self) -> Path:
        return self.state / state_records.VOLUMES

    @property
    def networks(self) -> Path:
        return self.state / state_records.NETWORKS

    @property
    def socket(self) -> Path:
        return self.run / "docker.sock"

    @property
    def read_only_socket(self) -> Path:
        return self.run / "docker-readonly.sock"

    @property
    def manager_socket(self) -> Path:
        return self.run / "manager.sock"

    @property
    def cgroup_parent(self) -> str:
        return self.host.cgroup_parent

    @property
    def link_prefix(self) -> str:
        return self.host.link_prefix

    @property
    def subnet(self) -> IPv4Network:
        return IPv4Network(self.local_subnet)

    @property
    def gateway(self) -> str:
        return str(self.subnet.network_address + 1)

    @property
    def bridge(self) -> tuple[str, str]:
        """Subnet and gateway of Docker's network `bridge`."""
        return self.local_subnet, self.gateway
