"""What managers store about the hosts that have local volumes."""

from datetime import datetime
from urllib.parse import quote

import msgspec

from shoal.model.ids import NodeID
from shoal.model.objects import KeyedObject

MAX_REPORTED = 1000
"""A host reports so many volumes at most, the newest ones."""


class VolumeReport(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A host's named volumes: those on its disk, and those on a file server or in memory."""

    local: tuple[str, ...] = ()
    other: tuple[str, ...] = ()

    def lacks(self, volume: str) -> bool:
        """Whether the host is known not to have a volume on its disk."""
        return volume not in self.local and len(self.local) + len(self.other) < MAX_REPORTED


class NodeVolumes(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A node's last report, under the node's id. Agents of earlier versions send none."""

    table = "node-volumes"
    report: VolumeReport = VolumeReport()


class VolumeClaim(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The host on which a slot has last used a volume.

    Attributes:
        service: its name, so that the claim also holds for a service that is created again.
        hostname: to name the node after its removal.
        task_created_at: of the task that used it; an older task does not change the claim.
    """

    table = "volume-claim"
    service: str
    slot: int
    volume: str
    node_id: NodeID
    hostname: str
    task_created_at: datetime


def claim_name(service: str, slot: int, volume: str) -> str:
    """Return the name of a claim in the store; its parent is the service's name."""
    return f"{service}/{slot}.{quote(volume, safe='')}"
