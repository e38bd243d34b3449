"""The machines under the nodes: their boots and shutdowns. Pure."""

from datetime import datetime, timedelta
from enum import StrEnum

from msgspec import Struct

from shoal.model.defaults import stop_grace_period
from shoal.model.objects import KeyedObject
from shoal.model.spec.service import ServiceSpec

MOVE_SECONDS = 90.0
"""The longest time that a machine's shutdown waits for tasks to move."""
MAX_STOP_CONTAINERS_SECONDS = 1500.0
"""How long it then waits for grace periods: systemd forces a shutdown after half an hour."""
SHUTDOWN_LIMIT = (
    f"a host's shutdown kills a container after {MAX_STOP_CONTAINERS_SECONDS / 60:.0f} minutes,"
    " because systemd waits no longer"
)
RETURN_TIME = timedelta(minutes=10)
"""How long a node that has shut down is expected back; then it counts as lost."""


def outlasts_shutdown(spec: ServiceSpec) -> bool:
    """Whether a service's grace period is longer than a host's shutdown can wait."""
    return stop_grace_period(spec.task_template).total_seconds() > MAX_STOP_CONTAINERS_SECONDS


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
    """A node's last report about its machine, keyed by node id.

    Attributes:
        session: the session that reported a shutdown. The report counts for no other one.
    """

    table = "node-machines"

    # COMPAT(stored 0.7): None if the node's agent had been downgraded below 0.4.
    report: MachineReport | None = None
    session: str = ""


class Stage(StrEnum):
    """How far the leader has taken a shutdown."""

    MOVING = "moving"
    MOVED = "moved"
    """The machine has not begun to shut down, so the tasks that stay are still running."""
    STOPPING = "stopping"
    """The tasks that stay leave rotation and stop."""
    RELEASED = "released"
    """The agent may stop the remaining containers."""


class NodeShutdown(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A node that is shutting down or has not yet returned, keyed by node id.

    This is a status, separate from the user's availability. It begins at `created_at`, and ends
    when the node is back, or has been off for `RETURN_TIME`.

    Attributes:
        boot_id: the boot that is ending.
        is_requested: the rolling reboot wrote the record; the machine may not know of it yet.
        began_at: when the leader learned that the machine is shutting down.
    """

    table = "node-shutdowns"

    boot_id: str
    is_requested: bool = False
    began_at: datetime | None = None
    stage: Stage = Stage.MOVING
