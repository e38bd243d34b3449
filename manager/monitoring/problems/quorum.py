"""Counts reachable managers against the quorum."""

from collections.abc import Container

from msgspec import Struct

from manager.state.view import View, is_lost
from shoal.model.ids import NodeID
from shoal.model.store_health import is_store_down


class Quorum(Struct, frozen=True):
    """The number of managers, and how many of them are reachable."""

    managers: int
    reachable: int

    @property
    def needed(self) -> int:
        return self.managers // 2 + 1

    @property
    def spare(self) -> int:
        """How many more managers can be lost; negative without a quorum."""
        return self.reachable - self.needed

    @property
    def sentence(self) -> str:
        count = f"That leaves {self.reachable} of {self.managers} managers"
        if self.spare > 0:
            return f"{count}, and the cluster needs {self.needed}"
        when = "" if self.spare else "if one more is lost, "
        return f"{count}: {when}nothing can be changed and no task is replaced"


def quorum_of(view: View, without: Container[NodeID] = ()) -> Quorum:
    """Count the managers, treating those in `without` and those without etcd as lost."""
    managers = [node for node in view.nodes() if node.manager is not None]
    out = sum(is_lost(n) or is_store_down(n) or n.id in without for n in managers)
    return Quorum(len(managers), len(managers) - out)
