"""The nodes that the published ports of an app's service require or prefer. Pure.

A port on one IP address requires a node that can open it there. A single replica with published
ports prefers the node that it had, since only there it sees the addresses of its clients.
"""

from collections.abc import Collection, Mapping

from manager.orchestration.scheduler.volume_claims import can_abandon
from manager.state.serving import is_deployed_app
from manager.state.start_failures import start_error
from manager.state.view import View
from shoal.model.apps.port_addresses import AddressState, PortAddresses, node_addresses
from shoal.model.apps.versions import app_of
from shoal.model.defaults import Mode, endpoint_of, host_ports, mode_of
from shoal.model.host_paths import concurrent_tasks
from shoal.model.ids import NodeID
from shoal.model.objects import Task
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState
from shoal.model.stored_causes import NO_ROOM, StoredCause, Why

_FAILURES = 3
"""After this many failures on its node, a single replica may try another one."""


def address_states(view: View, spec: ServiceSpec) -> dict[str, Mapping[NodeID, AddressState]]:
    """Return what is known about the IP addresses of a service's ports."""
    addresses, app = node_addresses(spec), app_of(spec.labels)
    record = view.keyed(PortAddresses, app) if addresses and app else None
    known = record.states if record is not None else {}
    return {address: known[address] for address in addresses if address in known}


def missing_addresses(
    view: View, spec: ServiceSpec, *, creates_volumes: bool = False
) -> dict[NodeID, str]:
    """Map the nodes that cannot open a service's ports to the address that they lack.

    A node that has not answered may try, unless that would put new volumes on it while another
    node is known to have the address.
    """
    missing: dict[NodeID, str] = {}
    for address, states in address_states(view, spec).items():
        missing |= {n: address for n, state in states.items() if state is AddressState.MISSING}
        if creates_volumes and any(map(view.node, _owners(states))):
            missing |= {node.id: address for node in view.nodes() if node.id not in states}
    return missing


def _owners(states: Mapping[NodeID, AddressState]) -> set[NodeID]:
    return {node for node, state in states.items() if state is AddressState.OWN}


def address_preferences(view: View, spec: ServiceSpec) -> list[Collection[NodeID]]:
    """Return the nodes that have each address, and then those that have answered."""
    found = address_states(view, spec).values()
    return [*map(_owners, found), *found]


def stays_for_ports(view: View, spec: ServiceSpec) -> bool:
    """Whether this is an app's single replica with published ports."""
    return is_single_with_ports(spec) and is_deployed_app(view, app_of(spec.labels))


def is_single_with_ports(spec: ServiceSpec) -> bool:
    return (
        bool(endpoint_of(spec).ports or host_ports(spec))
        and mode_of(spec) is Mode.REPLICATED
        and concurrent_tasks(spec) == 1
    )


def has_port_rules(view: View, spec: ServiceSpec) -> bool:
    return stays_for_ports(view, spec) or bool(address_states(view, spec))


def former_node(view: View, task: Task) -> set[NodeID]:
    """Return the node on which a single replica last ran, unless it keeps failing there."""
    if not stays_for_ports(view, task.service_spec):
        return set()
    tasks = [
        t for t in view.tasks_of_service(task.service_id) if t.node_id and not start_error(t)
    ]
    last = max(tasks, key=lambda t: (not t.ended, t.created_at, t.id), default=None)
    if last is None or last.node_id is None:
        return set()
    failures = sum(
        other.status.state is TaskState.FAILED
        for other in tasks
        if (other.node_id, other.spec_version) == (last.node_id, task.spec_version)
    )
    return {last.node_id} if failures < _FAILURES or not last.ended else set()


def task_in_the_way(view: View, task: Task, node: NodeID, refusal: StoredCause) -> Task | None:
    """Return the stopping task that this one replaces, if only its stop is awaited there."""
    old = view.task(task.replaces) if task.replaces is not None else None
    is_awaited = (
        old is not None
        and old.node_id == node
        and task.desired_state is TaskState.READY  # until the orchestrator stops waiting
        and refusal.find(*NO_ROOM, Why.PORT_IN_USE)
        and not (old.wanted or old.ended)
        and not can_abandon(task.service_spec, view.node(node))
    )
    return old if is_awaited else None
