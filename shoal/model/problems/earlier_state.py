"""The record and the advice for a store that has returned to an earlier state. Pure."""

from shoal.model.api.quorum import RECOVER_COMMAND
from shoal.model.assignment import Stamp
from shoal.model.ids import NodeID
from shoal.model.objects import KeyedObject

FORCE_COMMAND = f"{RECOVER_COMMAND} --force-new-cluster"
CAUSE = "as after a return to a VM snapshot"
LOSSES = (
    "Every change to the cluster since that state is then lost, such as deploys, secrets, new"
    " nodes and the revocation of users. Volumes keep their data, so older releases may start"
    " on newer data"
)
NO_LOSS = (
    "To lose nothing, start the manager from its newest disk instead, or turn it off if other"
    " managers still run this cluster"
)


class NodeAhead(KeyedObject, frozen=True, kw_only=True, gc=False):
    """A node has applied assignments that the store's history lacks; keyed by node ID.

    Attributes:
        applied: the stamp of those assignments.
        incarnation: the store's. A restore or a forced new cluster makes the record obsolete.
        managers: those that have refused the node. One alone may only have a damaged copy.
    """

    table = "nodes-ahead"

    applied: Stamp
    incarnation: int
    managers: tuple[NodeID, ...] = ()
