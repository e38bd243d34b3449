"""The problem that the store has returned to an earlier state, so that nodes are refused."""

from collections.abc import Iterator, Mapping, Sequence

from manager.monitoring.problems.hosts import effects
from manager.monitoring.problems.quorum import quorum_of
from manager.monitoring.problems.services import Trouble, worst
from manager.monitoring.problems.wording import listed, sentences
from manager.state.view import View, incarnation_of
from shoal.model.api.problems import EARLIER_STATE, Action, Problem, ProblemKind, Severity
from shoal.model.ids import NodeID
from shoal.model.objects import Node
from shoal.model.problems.earlier_state import CAUSE, FORCE_COMMAND, LOSSES, NO_LOSS, NodeAhead


def nodes_ahead(view: View) -> list[Node]:
    """Return the nodes that most managers refuse for having newer state than the store."""
    if not (records := view.all_keyed(NodeAhead)):
        return []
    incarnation, majority = incarnation_of(view), quorum_of(view).needed
    refused = {
        record.id
        for record in records
        if record.incarnation == incarnation and len(record.managers) >= majority
    }
    nodes = (node for node in view.nodes() if NodeAhead.id_for(node.id) in refused)
    return sorted((node for node in nodes if not node.is_connected), key=lambda n: n.name)


def earlier_state(
    view: View, nodes: Sequence[Node], troubles: Mapping[NodeID, Sequence[Trouble]]
) -> Iterator[Problem]:
    """Yield one problem for the refused nodes, with the services that wait for them."""
    if not nodes:
        return
    names = tuple(node.name for node in nodes)
    waiting = [trouble for node in nodes for trouble in troubles.get(node.id, ())]
    records = filter(None, (view.keyed(NodeAhead, node.id) for node in nodes))
    yield Problem(
        id=EARLIER_STATE,
        kind=ProblemKind.HOST_LOST,
        severity=worst(Severity.ERROR, *(trouble.severity for trouble in waiting)),
        title=f"The cluster's store has returned to an earlier state, {CAUSE}",
        reason=sentences(
            f"Nodes with newer state cannot connect: {listed(names)}",
            "Their containers keep running; do not remove these nodes",
            f"`{FORCE_COMMAND}` continues from the earlier state",
            LOSSES,
            "The other managers become workers" if quorum_of(view).managers > 1 else "",
            NO_LOSS,
            effects(waiting),
        ),
        since=min(record.created_at for record in records),
        services=tuple(trouble.name for trouble in waiting),
        hosts=names,
        actions=(
            Action(
                label="Continue from the earlier state, and lose the changes since then",
                command=FORCE_COMMAND,
            ),
        ),
    )
