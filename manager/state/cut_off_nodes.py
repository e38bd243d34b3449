"""Finds the ready nodes between which no container traffic passes, and who suffers. Pure.

Both nodes must report the failure: a single report may date from when the other node was down,
and one node must not be able to keep tasks off another.
"""

from collections.abc import Container, Iterator, Mapping

from manager.state.app_policies.service_calls import called_services
from manager.state.serving import gets_requests
from manager.state.view import View, is_lost
from shoal.model.ids import NodeID
from shoal.model.nodes.unreachable_peers import unreachable_peers
from shoal.model.objects import Node, Service, Task
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import NodeState

Paths = dict[NodeID, set[NodeID]]
"""For each node, the peers to which its path is bad."""


def ready_nodes(view: View) -> dict[NodeID, Node]:
    return {n.id: n for n in view.nodes() if n.state is NodeState.READY and not is_lost(n)}


def blamed_nodes(
    nodes: Mapping[NodeID, Node],
    paths: Paths,
    silent: Container[NodeID] = (),
    always: Container[NodeID] = (),
) -> Iterator[tuple[Node, set[NodeID]]]:
    """Yield the fewest nodes that are on all these paths, each with its peers.

    `silent` nodes are suspected first, and those in `always` are yielded even without a path.
    """
    left = {node: set(peers) for node, peers in paths.items()}
    while suspects := [node for node in sorted(left) if left[node] or node in always]:
        node = max(
            (nodes[suspect] for suspect in suspects),
            key=lambda n: (n.id in silent, len(left[n.id]), not n.manager, n.created_at),
        )
        peers = left.pop(node.id)
        for peer in peers:
            left[peer].discard(node.id)
        yield node, peers


class BrokenPaths:
    """The broken paths that the nodes' stored descriptions show."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._nodes = ready_nodes(view)
        reports = {node.id: unreachable_peers(node) for node in self._nodes.values()}
        self._paths: Paths = {
            node: mutual
            for node, peers in reports.items()
            if (mutual := {p for p in peers if p != node and node in reports.get(p, ())})
        }

    def nodes_to_avoid(self, task: Task) -> set[NodeID]:
        """Return the nodes where a task would not reach its backends, or be hard to reach."""
        if not (self._paths and task.networks):
            return set()
        backends = self._nodes_of_backends(task.service_spec).values()
        stranded = {
            n for n, peers in self._paths.items() if any(map(peers.issuperset, backends))
        }
        blamed = {node.id for node, _ in blamed_nodes(self._nodes, self._paths)}
        # If its backend is on the node that is cut off, the task works only there.
        return stranded | blamed if self._nodes.keys() - stranded - blamed else stranded

    def cut_off_from(self, service: Service) -> list[Node]:
        """Return the nodes whose ingress and published ports reach no task of a service."""
        tasks = self._view.tasks_of_service(service.id) if self._paths else ()
        hosts = {t.node_id for t in tasks if t.networks and gets_requests(self._view, t)}
        return [self._nodes[n] for n, peers in self._paths.items() if hosts and hosts <= peers]

    def why_stranded(self, task: Task) -> str:
        """Say which backend a placed task cannot reach at all; "" if it reaches them all."""
        if task.node_id not in self._paths or not task.networks:
            return ""
        node = self._nodes[task.node_id]
        for backend, hosts in self._nodes_of_backends(task.service_spec).items():
            if hosts <= self._paths[node.id]:
                peers = " and ".join(sorted(self._nodes[host].name for host in hosts))
                return (
                    f"{task.service_spec.name} on {node.name} cannot reach {backend}: no"
                    f" container traffic passes between {node.name} and {peers}"
                )
        return ""

    def _nodes_of_backends(self, client: ServiceSpec) -> dict[str, set[NodeID]]:
        """Return the nodes of the running services that a service calls itself."""
        view, found = self._view, {}
        for backend in filter(None, map(view.service_named, called_services(view, client))):
            tasks = view.tasks_of_service(backend.id)
            if hosts := {t.node_id for t in tasks if t.node_id and gets_requests(view, t)}:
                found[backend.spec.name] = hosts
        return found
