"""Picks which task gets a fixed IP address when several tasks share it. Pure.

A task shares its fixed address with the replacement that waits for it, and keeps it on a down
node. Nodes must route the address to exactly one task.
"""

from collections.abc import Iterable, Mapping

from manager.state.serving import gets_requests, is_on_down_node
from manager.state.view import View, creation_order
from shoal.model.assignment import NetworkEndpoint
from shoal.model.objects import Task
from shoal.model.services.endpoint_options import has_fixed_address
from shoal.model.states import TaskState


def distinct_endpoints(
    view: View, candidates: Iterable[tuple[Task, NetworkEndpoint]]
) -> Mapping[str, NetworkEndpoint]:
    """Return the endpoints of one network by key; no two have the same IP or MAC address."""
    pairs = list(candidates)
    endpoints = {endpoint.key: endpoint for _, endpoint in pairs}
    if not any(has_fixed_address(task.service_spec) for task, _ in pairs):
        return endpoints
    taken: set[str] = set()
    for _, endpoint in sorted(pairs, key=lambda pair: _rank(view, pair[0]), reverse=True):
        if taken.isdisjoint(claims := (endpoint.mac, *endpoint.addresses)):
            taken.update(claims)
        else:
            del endpoints[endpoint.key]
    return endpoints


def _rank(view: View, task: Task) -> tuple[object, ...]:
    return (
        gets_requests(view, task),
        not is_on_down_node(view, task),
        task.status.state >= TaskState.STARTING,
        task.wanted,
        creation_order(task),
    )
