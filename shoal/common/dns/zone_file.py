"""The file from which the interim DNS server answers while the agent is away.

The agent writes it to the run directory, so it does not outlive a boot. The next release may
read it: add only fields that have a default.
"""

from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec

from shoal.common.dns.server import DnsForwarding
from shoal.common.linux.synced_files import replace_file
from shoal.model.dns.answers import Zone

ZONE_FILE = "dns-zones"


class ContainerZones(msgspec.Struct, frozen=True):
    """All that one container may resolve: its zones in lookup order, then other servers."""

    zones: Sequence[Zone]
    forwarding: DnsForwarding


class _Entry(msgspec.Struct, frozen=True):
    positions: list[int]
    forwarding: DnsForwarding


class _Content(msgspec.Struct, frozen=True):
    """Containers share most zones, so each is stored once, and entries have its position."""

    zones: list[Zone]
    containers: dict[str, _Entry]


def write_zones(file: Path, containers: Mapping[str, ContainerZones]) -> None:
    """Replace the file, which only root can read."""
    zones = {id(zone): zone for container in containers.values() for zone in container.zones}
    positions = {key: position for position, key in enumerate(zones)}
    entries = {
        name: _Entry([positions[id(zone)] for zone in container.zones], container.forwarding)
        for name, container in containers.items()
    }
    content = msgspec.msgpack.encode(_Content(list(zones.values()), entries))
    replace_file(file, content, sync="none")


def read_zones(file: Path) -> dict[str, ContainerZones]:
    """Return the zones by container; raise OSError, or ValueError for a damaged file."""
    try:
        content = msgspec.msgpack.decode(file.read_bytes(), type=_Content)
        return {
            name: ContainerZones(
                [content.zones[at] for at in entry.positions], entry.forwarding
            )
            for name, entry in content.containers.items()
        }
    except (msgspec.MsgspecError, IndexError) as error:
        raise ValueError(f"{file} is damaged: {error}") from error
