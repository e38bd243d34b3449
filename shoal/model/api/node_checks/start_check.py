"""`GET /shoal/start-check?needs=JSON`: an agent lists why a task could not start there."""

from typing import Literal

import msgspec

from shoal.model.container import DeviceRequest
from shoal.model.formats.json_names import SwarmJSON

MAX_PORTS = 64
"""The maximum number of ports in one request."""


class NodePort(msgspec.Struct, frozen=True, array_like=True):
    """A port to publish. An empty `address` means all IP addresses."""

    number: int
    protocol: Literal["tcp", "udp", "sctp"]
    address: str = ""


class NodeNeeds(SwarmJSON, frozen=True, kw_only=True):
    """A task's requirements that only the node can check, not the scheduler.

    Attributes:
        interfaces: parent interfaces of the task's macvlan and ipvlan networks.
        directories: host directories that the task's volumes bind with `driver_opts`.
    """

    ports: tuple[NodePort, ...] = ()
    nano_cpus: int = 0
    device_requests: tuple[DeviceRequest, ...] = ()
    interfaces: tuple[str, ...] = ()
    directories: tuple[str, ...] = ()
