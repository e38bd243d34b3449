"""The global service that runs keepalived, and the plan that its nodes get. Pure."""

import msgspec
from msgspec.structs import replace

from manager.ingress.traefik_service import ingress_nodes, is_proxy_spec
from manager.state.app_policies.restarting_nodes import is_overdue
from manager.state.serving import is_down
from manager.state.view import View, floating_ip_of, has_mesh, is_shutting_down
from shoal.model.assignment import Assignments, Payload
from shoal.model.changes import Event
from shoal.model.formats.addresses import is_ip_address
from shoal.model.ids import NodeID
from shoal.model.ingress.floating_ip import (
    ADDRESS_LABEL,
    FLOATING_SERVICE,
    KEEPALIVED_OPTIONS,
    LAN_LABEL,
    PLAN_ID,
    Candidate,
    FloatingIP,
    FloatingPlan,
    address_of_task,
)
from shoal.model.mesh import MeshSettings
from shoal.model.nodes.restarts import NodeRestart
from shoal.model.objects import Node, Service, StoredObject, Task
from shoal.model.shutdowns import NodeShutdown
from shoal.model.spec.network import HOST
from shoal.model.spec.service import Global, ServiceMode, ServiceSpec
from shoal.model.spec.task import (
    NetworkAttachmentConfig,
    Placement,
    RestartPolicy,
    TaskSpec,
)

_SECOND = 1_000_000_000


def keepalived_spec(address: str) -> ServiceSpec:
    """Return the service's spec; agents add the program and its files."""
    return ServiceSpec(
        name=FLOATING_SERVICE,
        mode=ServiceMode(global_=Global()),
        task_template=TaskSpec(
            container_spec=replace(
                KEEPALIVED_OPTIONS,
                image=f"localhost/{FLOATING_SERVICE}:empty",
                labels={ADDRESS_LABEL: address},
            ),
            networks=(NetworkAttachmentConfig(target=HOST),),
            placement=Placement(constraints=(f"node.labels.{ADDRESS_LABEL}=={address}",)),
            restart_policy=RestartPolicy(condition="any", delay=_SECOND),
        ),
    )


def address_of(spec: ServiceSpec) -> str:
    """Return the floating IP of keepalived's service; "" for any other."""
    return address_of_task(spec.name, spec.task_template.container_spec)


def keepalived_service(view: View) -> Service | None:
    service = view.service_named(FLOATING_SERVICE)
    return service if service is not None and address_of(service.spec) else None


def is_restored(view: View) -> bool:
    return any(record.is_restored for record in view.all_keyed(FloatingIP))


def candidates(view: View, address: str) -> list[Node]:
    """Return the nodes that the leader has labelled as able to hold the address."""
    return [
        node
        for node in view.nodes()
        if node.spec.labels.get(ADDRESS_LABEL) == address
        and is_ip_address(lan := node.spec.labels.get(LAN_LABEL, ""))
        and ":" not in lan
    ]


def candidate_of(view: View, node: Node) -> Candidate:
    """Return the addresses of one of the `candidates`."""
    lan = node.spec.labels[LAN_LABEL]
    return Candidate(lan, node.addr if has_mesh(view) and node.addr else lan)


def floating_ips_at(view: View, node: Node) -> tuple[str, ...]:
    """Return the floating IP if it may lead to the node's Traefik at any moment."""
    address = floating_ip_of(view)
    if address is None or node.spec.labels.get(ADDRESS_LABEL) != address:
        return ()
    serves = node in ingress_nodes(view) and not is_shutting_down(view, node.id)
    return (address,) if serves else ()


def floating_plan(view: View, node: NodeID) -> FloatingPlan:
    if (address := floating_ip_of(view)) is None:
        return FloatingPlan()
    nodes, service = candidates(view, address), keepalived_service(view)
    own = next((index for index, other in enumerate(nodes) if other.id == node), None)
    is_replaced = service is None or any(
        task.service_id == service.id and task.wanted for task in view.tasks_of_node(node)
    )
    is_leaving = is_shutting_down(view, node)
    without_routes = (node for node in nodes if is_down(node) or is_overdue(view, node))
    return FloatingPlan(
        address=address,
        candidates=tuple(candidate_of(view, node) for node in nodes),
        down=tuple(candidate_of(view, node).vrrp_address for node in without_routes),
        own=own,
        is_leaving=is_leaving,
        is_restored=is_restored(view),
        # Its routing mesh forwards to the Traefik of a node outside the LAN.
        may_keep=own is not None
        and not (is_replaced or is_leaving)
        and bool(ingress_nodes(view)),
    )


def with_floating_plan(view: View, assignments: Assignments, node: NodeID) -> Assignments:
    """Add the plan to a node's assignments, if it has a task of keepalived."""
    tasks = view.tasks_of_node(node)
    if not any(address_of(task.service_spec) and not task.ended for task in tasks):
        return assignments
    payload = Payload(id=PLAN_ID, data=msgspec.json.encode(floating_plan(view, node)))
    return replace(assignments, secrets={PLAN_ID: payload, **assignments.secrets})


def affects_floating_plans(event: Event, view: View) -> bool:
    if _matters(event.before) == _matters(event.after):
        return False
    return isinstance(event.object, FloatingIP) or bool(view.all_keyed(FloatingIP))


def _matters(stored: StoredObject | None) -> object:
    match stored:
        case Node():
            lost_since = stored.lost_since if LAN_LABEL in stored.spec.labels else None
            return stored.spec.labels, stored.addr, stored.state, lost_since
        case NodeRestart():
            return stored.overdue_loss
        case Service(spec=spec) if is_proxy_spec(spec) or address_of(spec):
            return True
        case Task(service_spec=spec) if is_proxy_spec(spec) or address_of(spec):
            return stored.wanted, stored.status.state
        case FloatingIP() | MeshSettings() | NodeShutdown():
            return stored
        case _:
            return None
