"""A host's mesh membership on disk, from which its agent creates the WireGuard device.

The agent writes it. The supervisor and the manager read it. The private key has a file of its
own in the same directory.
"""

from pathlib import Path

import msgspec

from shoal.common.host.config import HostConfig
from shoal.common.linux.checked_reads import DamagedFile, read_json
from shoal.common.linux.synced_files import replace_file
from shoal.model.api.mesh import MeshMembership
from shoal.model.errors import FailedPrecondition


def mesh_directory(config: HostConfig) -> Path:
    return Path(config.state) / "mesh"


def mesh_device(config: HostConfig) -> str:
    """Return the name of the host's WireGuard device."""
    return f"{config.link_prefix}-mesh"


def load_membership(config: HostConfig) -> MeshMembership | None:
    """Return None if the host is in no mesh; FailedPrecondition if the file is damaged."""
    path = _file(config)
    try:
        return read_json(path, MeshMembership)
    except FileNotFoundError:
        return None
    except DamagedFile as error:
        raise FailedPrecondition(
            f"{path} is damaged ({error.cause}): run `shoal node repair` for this host"
        ) from error


def advertised_membership(config: HostConfig) -> MeshMembership | None:
    """Return the membership, if the host's address is its mesh address."""
    membership = load_membership(config)
    return membership if membership and membership.address == config.address else None


def save_membership(config: HostConfig, membership: MeshMembership) -> None:
    """Save the membership; it is durable when this returns."""
    mesh_directory(config).mkdir(mode=0o700, exist_ok=True)
    replace_file(_file(config), msgspec.json.encode(membership))


def _file(config: HostConfig) -> Path:
    return mesh_directory(config) / "membership.json"
