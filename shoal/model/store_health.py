"""The problems of a manager's etcd member, and how its node tells the cluster of them."""

from collections.abc import Iterable

from shoal.model.api.host_problems import HostProblem
from shoal.model.nodes.notes import NOTE
from shoal.model.objects import Node

OF_STORE = "store/"
DAMAGED = f"{OF_STORE}damaged"
"""The copy is proven to be damaged. It is not used until it has been replaced."""
COPIES_DIFFER = f"{OF_STORE}copies-differ"
"""The managers' copies differ, and no majority says which one is right."""
UNREADABLE = f"{OF_STORE}unreadable"
"""etcd works, but the manager cannot decode a record. That alone does not prove damage."""
UNAVAILABLE = f"{OF_STORE}unavailable"
"""etcd does not work, although it does not crash and the quorum is not to blame."""
ETCD_CRASHES = "daemon/etcd"
"""Reported by the supervisor."""

STORE_DOWN = (f"{NOTE}store", "down")
"""In `EngineDescription.plugins`, which managers of any version keep, during an outage."""


def store_outage(problems: Iterable[HostProblem]) -> HostProblem | None:
    """Return the problem that keeps a host's manager out of the store."""
    by_id = {problem.id: problem for problem in problems}
    return next(
        filter(None, map(by_id.get, (DAMAGED, UNREADABLE, ETCD_CRASHES, UNAVAILABLE))), None
    )


def store_damage(problems: Iterable[HostProblem]) -> str:
    """Return why a host's copy cannot be used, and what follows; "" if it can."""
    return next((p.reason for p in problems if p.id in (DAMAGED, UNREADABLE)), "")


def is_store_down(node: Node) -> bool:
    """Whether the node is a manager that reports an outage of its etcd."""
    if node.manager is None or node.description is None:
        return False
    return STORE_DOWN in node.description.engine.plugins
