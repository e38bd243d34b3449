"""The node on which a replicated volume is backed up and restored: its primary. Pure."""

from collections.abc import Collection
from shlex import quote

from manager.state.view import View
from shoal.model.errors import FailedPrecondition
from shoal.model.ids import NodeID
from shoal.model.replication.records import ReplicatedVolume


def primary_name(view: View, volume: ReplicatedVolume) -> str:
    primary = volume.record.primary
    node = view.node(primary)
    return node.name if node is not None else volume.hostnames.get(primary, primary)


def check_only_primary(view: View, name: str, nodes: Collection[NodeID]) -> None:
    """Refuse to copy a replicated volume's files from or to any node but its primary."""
    volume = view.keyed(ReplicatedVolume, name)
    if volume is not None and any(node != volume.record.primary for node in nodes):
        raise FailedPrecondition(
            f"volume {name} is replicated, so its files are read and written only on"
            f" {primary_name(view, volume)}. To use it on another node, run `shoal volume move`"
        )


def why_not_restored(name: str) -> str:
    """Say what to do about a replicated volume whose primary is down or removed."""
    return (
        f"replicated volume {name} cannot be restored while its primary is down: `shoal volume"
        " ls` shows whether another copy can take over. To delete its copies and lose all"
        " data since the backup: remove its app with `shoal app rm APP`, or its services"
        " if they are in no app, run `shoal"
        f" volume rm {quote(name)}`, deploy again, and then restore"
    )
