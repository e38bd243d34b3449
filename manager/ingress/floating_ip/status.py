"""Judges the nodes' reports about a floating IP. Pure."""

from collections.abc import Mapping
from ipaddress import IPv4Address, IPv4Interface

from manager.ingress.floating_ip.service import (
    address_of,
    candidate_of,
    candidates,
    is_restored,
)
from manager.ingress.traefik_service import is_chosen
from manager.state.pauses import FLOATING_IP
from manager.state.serving import is_down
from manager.state.view import View, creation_order, floating_ip_of
from shoal.model.ids import NodeID
from shoal.model.ingress.floating_ip import (
    INSTALL_COMMAND,
    RESTORED,
    FloatingIP,
    FloatingIPStatus,
    FloatingNode,
    FloatingReport,
    Role,
)
from shoal.model.ingress.settings import SETTINGS
from shoal.model.objects import Node
from shoal.model.states import Availability

_SILENT = "it does not respond"


def floating_status(view: View, reports: Mapping[NodeID, FloatingReport]) -> FloatingIPStatus:
    if (record := view.keyed(FloatingIP, SETTINGS)) is None:
        return FloatingIPStatus()
    if floating_ip_of(view) is None:
        return FloatingIPStatus(
            address=record.address,
            is_paused=FLOATING_IP.holds(view),
            is_restored=record.is_restored,
        )
    heard = _silent_holders(view, record.address, reports)
    nodes = tuple(
        heard.get(node.id) or _node(view, node, record.address, reports.get(node.id))
        for node in sorted(view.nodes(), key=lambda node: node.name)
    )
    holders = tuple(node.name for node in nodes if node.role == Role.HOLDER)
    return FloatingIPStatus(
        address=record.address,
        is_active=True,
        is_restored=record.is_restored,
        holders=holders,
        nodes=nodes,
    )


def _silent_holders(
    view: View, address: str, reports: Mapping[NodeID, FloatingReport]
) -> dict[NodeID, FloatingNode]:
    """Return the nodes without a report whose adverts arrive: keepalived outlives the agent."""
    found = {}
    for node in candidates(view, address):
        source = candidate_of(view, node).vrrp_address
        heard = [report.heard[source] for report in reports.values() if source in report.heard]
        if heard and (node.id not in reports or is_down(node)):
            note = "it is down, and gets no new routes" if is_down(node) else _SILENT
            found[node.id] = FloatingNode(
                name=node.name, role=Role.HOLDER, note=note, seconds=max(heard)
            )
    return found


def _node(view: View, node: Node, address: str, report: FloatingReport | None) -> FloatingNode:
    name = node.name
    if is_down(node):
        return FloatingNode(name=name, role=Role.NONE, note="it is down")
    if report is None:
        return FloatingNode(name=name, role=Role.UNKNOWN, note=_SILENT)
    if report.role == Role.NONE:
        note = obstacle(view, node, address, report) or _why_no_task(view, node)
        return FloatingNode(
            name=name,
            role=Role.NONE,
            note=note or "keepalived is starting",
            is_starting=not note,
        )
    is_drained = node.spec.availability == Availability.DRAIN
    return FloatingNode(
        name=name,
        role=report.role,
        note="it is drained" if is_drained else report.note,
        is_starting=report.role == Role.WAITING and not report.note,
        is_apart=report.is_apart,
        hears_holder=report.hears_holder,
        seconds=report.seconds,
        ignores_priority=report.ignores_priority,
        rival=report.rival,
    )


def obstacle(view: View, node: Node, address: str, report: FloatingReport) -> str:
    """Return why a node is no candidate for the address; "" if it is one."""
    if not report.lan:
        return "it has no interface in that subnet"
    if report.is_own:
        return f"{address} is one of its own IP addresses"
    if part := reserved_part(address, report):
        return f"{address} is {part}"
    if not is_chosen(view, node):
        return "it does not have the label of the ingress"
    return "" if report.has_keepalived else f"it has no keepalived: run `{INSTALL_COMMAND}`"


def reserved_part(address: str, report: FloatingReport) -> str:
    """Say which reserved address of the node's subnet this is, if any."""
    network = IPv4Interface(report.lan).network
    kinds = {network.network_address: "network", network.broadcast_address: "broadcast"}
    kind = kinds.get(IPv4Address(address))
    return f"the {kind} address of {network}" if kind else ""


def _why_no_task(view: View, node: Node) -> str:
    if is_restored(view):
        return RESTORED
    if node.spec.availability != Availability.ACTIVE:
        return f"its availability is {node.spec.availability}"
    tasks = (task for task in view.tasks_of_node(node.id) if address_of(task.service_spec))
    errors = [task.status.err for task in sorted(tasks, key=creation_order) if task.status.err]
    return f"keepalived does not run: {errors[-1]}" if errors else ""
