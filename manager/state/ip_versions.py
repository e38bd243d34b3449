"""The label that limits ports of the routing mesh to one IP version. Pure."""

from collections.abc import Mapping
from functools import lru_cache

from shoal.model.defaults import endpoint_of, protocol_of
from shoal.model.shoal_labels import IP_VERSIONS
from shoal.model.spec.service import PortConfig, ServiceSpec

WILDCARDS = {4: "0.0.0.0", 6: "::"}  # noqa: S104 - only compared
"""The address that stands for all addresses of an IP version."""


def label_value(versions: Mapping[PortConfig, int]) -> str:
    """Return the label for these ports.

    >>> label_value({PortConfig(published_port=8080, target_port=80): 4})
    '8080:80/tcp=4'
    """
    return ",".join(_entry(port, port.published_port, v) for port, v in versions.items())


def ip_version_of(spec: ServiceSpec, port: PortConfig) -> int:
    """Return the only IP version that a port is open on; 0 for both.

    The port may have the number that the allocator has chosen for an entry without one.
    """
    if not (entries := _entries(spec.labels.get(IP_VERSIONS, ""))):
        return 0
    for version in WILDCARDS:
        if _entry(port, port.published_port, version) in entries:
            return version
        if _entry(port, 0, version) in entries and not _is_named(spec, port):
            return version
    return 0


@lru_cache(maxsize=256)  # each assignment asks for every port
def _entries(label: str) -> frozenset[str]:
    return frozenset(filter(None, label.split(",")))


def _is_named(spec: ServiceSpec, port: PortConfig) -> bool:
    return any(
        (own.published_port, protocol_of(own)) == (port.published_port, protocol_of(port))
        for own in endpoint_of(spec).ports
    )


def _entry(port: PortConfig, published: int, version: int) -> str:
    return f"{published}:{port.target_port}/{protocol_of(port)}={version}"
