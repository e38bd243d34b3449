"""The problem of a second machine that runs with a node's identity."""

from collections.abc import Iterator
from shlex import quote

from manager.monitoring.problems.wording import listed, sentences
from manager.state.view import View, incarnation_of
from shoal.model.api.problems import Action, Problem, ProblemKind, Severity
from shoal.model.node_identity import NodeHolder


def copied_nodes(view: View) -> Iterator[Problem]:
    """Yield a problem for each node of which the managers have refused a copy."""
    for record in view.all_keyed(NodeHolder):
        if not (copies := record.present_copies(incarnation_of(view))):
            continue
        node, holder = record.id.partition("/")[2], record.machine
        name = holder.hostname or node
        hosts = (
            next(
                (f"root@{a}" for a in c.machine.addresses if a not in holder.addresses), "HOST"
            )
            for c in copies
        )
        yield Problem(
            id=f"copy/{node}",
            kind=ProblemKind.NODE_UNREACHABLE,
            severity=Severity.WARNING,
            title=f"Another machine runs with a copy of the identity of node {name}",
            reason=sentences(
                f"The node is {holder}",
                f"A copy of its disk has started as {listed(str(c.machine) for c in copies)},"
                " and gets no tasks",
                "Make the copy a node of its own, or turn it off",
            ),
            since=min(claim.since for claim in copies),
            hosts=(name,),
            actions=(
                Action(
                    label="Make the copy a node of its own; its volumes stay",
                    command=f"shoal node add {' '.join(map(quote, hosts))}",
                ),
            ),
        )
