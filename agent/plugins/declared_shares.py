"""Reads which shares and disks the host mounts at boot, from fstab and units. Blocking."""

from pathlib import Path

from msgspec import Struct

from agent.plugins.remote_mounts import is_remote_filesystem
from shoal.common.linux.boot_mounts import boot_mounts
from shoal.model.volumes.local_volumes import is_network_filesystem

AUTOMOUNT = "autofs"


class Share(Struct, frozen=True):
    """A mount that another machine or program serves, or a local disk.

    Attributes:
        declared_in: the file that has the host mount it at boot, if there is one.
    """

    point: Path
    filesystem: str
    declared_in: Path | None = None
    is_disk: bool = False

    @property
    def noun(self) -> str:
        return "disk" if self.is_disk else "share"

    @property
    def is_on_network(self) -> bool:
        """Whether a file server has it, which is assumed of an automount."""
        return self.filesystem == AUTOMOUNT or is_network_filesystem(self.filesystem)


def declared_shares(etc: Path) -> list[Share]:
    """Return the shares and disks of `etc/fstab` and of the enabled (auto)mount units."""
    return [
        Share(point, filesystem, file, is_disk=not _is_share(filesystem))
        for point, filesystem, file in boot_mounts(etc)
    ]


def _is_share(filesystem: str) -> bool:
    return is_remote_filesystem(filesystem) or is_network_filesystem(filesystem)
