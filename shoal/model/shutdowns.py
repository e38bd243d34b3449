"""Nodes whose machine is shutting down. Pure."""

from shoal.model.objects import KeyedObject


class NodeShutdown(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A node that is shutting down or has not yet returned, keyed by node id.

    This is a status, separate from the user's availability. It begins at `created_at`, and ends
    with the node's first session after another boot.

    Attributes:
        boot_id: the boot that is ending.
        is_requested: the rolling reboot wrote the record, and the machine may not know of it yet.
    """

    table = "node-shutdowns"

    boot_id: str
    is_requested: bool = False
