"""The problems of a manager's etcd member, and how its node tells the cluster of them."""

from collections.abc import Iterable

from shoal.model.api.host_problems import HostProblem
from shoal.model.objects import Node
from shoal.model.plugins import NOTE

OF_STORE = "store/"
DAMAGED = f"{OF_STORE}damaged"
"""The copy is proven to be damaged. It is not used until it has been replaced."""
COPIES_DIFFER = f"{OF_STORE}copies-differ"
"""The managers' copies differ, and no majority says which one is right."""
UNAVAILABLE = f"{OF_STORE}unavailable"
"""etcd does not work, although it does not crash and the quorum is not to blame."""
ETCD_CRASHES = "daemon/etcd"
"""Reported by the supervisor."""

STORE_DOWN = (f"{NOTE}store", "down")
"""In `EngineDescription.plugins`, which managers of any version keep, during an outage."""


def store_outage(problems: Iterable[HostProblem]) -> HostProblem | None:
    """Return the problem that keeps a host's etcd from voting."""
    by_id = {problem.id: problem for problem in problems}
    return by_id.get(DAMAGED) or by_id.get(ETCD_CRASHES) or by_id.get(UNAVAILABLE)


def store_damage(problems: Iterable[HostProblem]) -> str:
    """Return why a host's copy is damaged, and what follows; "" if that is not proven."""
    return next((problem.reason for problem in problems if problem.id == DAMAGED), "")


def is_store_down(node: Node) -> bool:
    """Whether the node is a manager that reports an outage of its etcd."""
    if node.manager is None or node.description is None:
        return False
    return STORE_DOWN in node.description.engine.plugins
