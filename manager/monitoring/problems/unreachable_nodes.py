"""Nodes that are `Ready`, but that others cannot reach: behind NAT, or behind a firewall."""

from collections.abc import Iterator, Mapping, Sequence
from shlex import quote

from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.hosts import on_host
from manager.monitoring.problems.quorum import is_lost
from manager.monitoring.problems.wording import listed, sentences
from manager.view import View, has_mesh
from shoal.model.api.problems import Action, Problem, ProblemKind, Severity
from shoal.model.ids import NodeID
from shoal.model.objects import Node
from shoal.model.states import NodeState

_NO_API = "Managers cannot connect to its agent at {}, so logs and exec fail there"


def unreachable_nodes(view: View, facts: Facts) -> Iterator[Problem]:
    """Yield problems for the fewest nodes that explain all connectivity failures."""
    if not facts.quorum:
        return
    nodes = {n.id: n for n in view.nodes() if n.state is NodeState.READY and not is_lost(n)}
    broken = _broken_paths(nodes, facts)
    suspects = {node for node in nodes if broken[node] or node in facts.long_silent}
    while suspects:
        node = max(
            (nodes[suspect] for suspect in sorted(suspects)),
            key=lambda n: (
                n.id in facts.silent,
                len(broken[n.id]),
                not n.manager,
                n.created_at,
            ),
        )
        peers = broken.pop(node.id)
        for peer in peers:
            broken[peer].discard(node.id)
        suspects = {s for s in suspects - {node.id} if broken[s] or s in facts.long_silent}
        names = sorted(nodes[peer].name for peer in peers)
        yield _problem(view, node, names, is_silent=node.id in facts.silent)


def _broken_paths(nodes: Mapping[NodeID, Node], facts: Facts) -> dict[NodeID, set[NodeID]]:
    """Map each node to the peers that it cannot reach over VXLAN.

    Both nodes must report the failure, unless one does not respond: a single report may date
    from when the other node was down.
    """
    reports = {
        node: {NodeID(peer) for peer in usage.unreachable_nodes}
        for node, usage in facts.usages.items()
        if node in nodes and node not in facts.silent
    }
    broken: dict[NodeID, set[NodeID]] = {node: set() for node in nodes}
    for node, peers in reports.items():
        for peer in peers & nodes.keys():
            if node in reports.get(peer, ()) or peer in facts.silent:
                broken[node].add(peer)
                broken[peer].add(node)
    return broken


def _problem(view: View, node: Node, peers: Sequence[str], *, is_silent: bool) -> Problem:
    name = node.name
    explain = _mesh_reason if has_mesh(view) else _reason
    return Problem(
        id=f"unreachable/{node.id}",
        kind=ProblemKind.NODE_UNREACHABLE,
        severity=Severity.ERROR,
        title=f"Node {name} is ready, but other nodes cannot reach it",
        reason=explain(node, peers, is_silent=is_silent),
        hosts=(name,),
        actions=(
            Action(
                label="Check its firewall and connectivity",
                command=on_host(view, node, "shoal doctor"),
            ),
            Action(
                label="Until then, move its tasks away; those with local volumes stop",
                command=f"shoal node drain {quote(name)}",
            ),
        ),
    )


def _reason(node: Node, peers: Sequence[str], *, is_silent: bool) -> str:
    no_vxlan = (
        f"No VXLAN traffic passes between it and {listed(peers)}, so published ports and"
        " overlay networks do not reach its tasks from there"
    )
    return sentences(
        _NO_API.format(node.addr) if is_silent else "",
        no_vxlan if peers else "",
        "Open the cluster's ports between the nodes (by default 7946/tcp and 4789/udp)",
        "A host behind NAT must leave and join again with --advertise-addr set to an"
        " address that all nodes reach: a VPN's, or the public one with 1:1 NAT",
    )


def _mesh_reason(node: Node, peers: Sequence[str], *, is_silent: bool) -> str:
    no_traffic = (
        f"No container traffic passes between it and {listed(peers)}, so published ports and"
        " overlay networks do not reach its tasks from there"
    )
    return sentences(
        _NO_API.format(node.addr) if is_silent else "",
        no_traffic if peers else "",
        "The Nodes page and shoal node ls show each path through the mesh, and name a closed"
        " UDP port, a missing relay or an MTU hole",
        "If the paths work, a firewall on the host drops the traffic of the mesh's interface",
    )
