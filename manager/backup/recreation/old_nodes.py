"""Names the nodes of the cluster from whose backup this one was created. Pure.

Their IDs and hostnames are changed, so that neither a new host with the same name nor a label
that has abandoned one of them lets a service start without its data.
"""

from shoal.model.ids import NodeID

_ID_SUFFIX, _NAME_PREFIX = "-old", "old-"


def old_id(node: NodeID) -> NodeID:
    return node if is_old(node) else NodeID(node + _ID_SUFFIX)


def is_old(node: NodeID) -> bool:
    return node.endswith(_ID_SUFFIX)


def old_name(node: NodeID, hostname: str) -> str:
    return hostname if is_old(node) else _NAME_PREFIX + hostname


def former_name(name: str) -> str:
    return name.removeprefix(_NAME_PREFIX)
