"""The problem of a node whose Shoal is too old for the managers, as after a long time off."""

from collections.abc import Iterator, Sequence
from shlex import quote

from msgspec.structs import replace

from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.hosts import bring_back, lost_host, on_host
from manager.monitoring.problems.quorum import Quorum
from manager.monitoring.problems.services import Trouble
from manager.monitoring.problems.wording import sentences
from manager.state.view import View, contact_address_of, is_lost
from shoal.model.api.problems import Action, Problem, ProblemKind, Severity
from shoal.model.nodes.release import needs_upgrade
from shoal.model.objects import Node
from shoal.model.releases import OLDEST_VERSION


def lost_node(
    view: View, quorum: Quorum, node: Node, troubles: Sequence[Trouble], facts: Facts
) -> Problem:
    """Return the problem of a lost node, with the upgrade first if it is too old to connect."""
    lost = lost_host(view, quorum, node, troubles, facts)
    if node.left or not needs_upgrade(node.description):
        return lost
    restart = bring_back(view, node)
    return replace(
        lost,
        title=f"{lost.title}, and needs an upgrade of Shoal",
        reason=sentences(
            f"It last ran a version before {OLDEST_VERSION}, which the managers refuse. It gets"
            " no tasks until its upgrade, and keeps its containers and volumes",
            lost.reason,
        ),
        actions=(_upgrade(view, node), *(a for a in lost.actions if a != restart)),
    )


def connected_old_nodes(view: View) -> Iterator[Problem]:
    """Yield a problem for each such node that an older manager has admitted."""
    for node in view.nodes():
        if node.is_connected and not is_lost(node) and needs_upgrade(node.description):
            yield Problem(
                id=f"old/{node.id}",
                kind=ProblemKind.NODE_UNREACHABLE,
                severity=Severity.ERROR,
                title=f"Node {node.name} needs an upgrade of Shoal",
                reason=sentences(
                    f"It runs a version before {OLDEST_VERSION}, which does not work with this"
                    " one. Its containers keep running during the upgrade"
                ),
                hosts=(node.name,),
                actions=(_upgrade(view, node),),
            )


def _upgrade(view: View, node: Node) -> Action:
    stop = on_host(view, node, "systemctl stop shoal")
    destination = quote(f"root@{contact_address_of(view, node)}")
    return Action(
        label=f"Once {node.name} is on, stop Shoal there, and upgrade it",
        command=f"{stop} && shoal cluster upgrade {destination}",
    )
