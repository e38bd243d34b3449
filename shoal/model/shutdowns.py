"""The machines under the nodes: their boots and shutdowns. Pure."""

from datetime import datetime

from msgspec import Struct

from shoal.model.objects import KeyedObject


class MachineReport(Struct, frozen=True, kw_only=True, gc=False):
    """What an agent reports about its machine.

    Attributes:
        boot_id: new with each boot; a restart of the daemons keeps it.
        is_shutting_down: the machine has begun to shut down, and waits for its tasks to move.
        reboot_needed: why the machine needs a reboot; empty if it needs none.
    """

    boot_id: str = ""
    is_shutting_down: bool = False
    reboot_needed: str = ""
    reboot_needed_since: datetime | None = None


class NodeMachine(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A node's last report about its machine, keyed by node id; None after a downgrade."""

    table = "node-machines"

    report: MachineReport | None = None


class NodeShutdown(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A node that is shutting down or has not yet returned, keyed by node id.

    This is a status, separate from the user's availability. It begins at `created_at`, and ends
    with the node's first session after another boot.

    Attributes:
        boot_id: the boot that is ending.
        is_requested: the rolling reboot wrote the record; the machine may not know of it yet.
    """

    table = "node-shutdowns"

    boot_id: str
    is_requested: bool = False
