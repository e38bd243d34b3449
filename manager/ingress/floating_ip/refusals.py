"""Checks a new floating IP against the cluster and its LAN. Pure."""

from collections.abc import Mapping, Sequence

from manager.ingress.floating_ip.service import keepalived_service
from manager.ingress.floating_ip.status import reserved_part
from manager.state.pauses import FLOATING_IP
from manager.state.view import View, public_addresses_of
from shoal.model.backups.take_over import TAKE_OVER_COMMAND
from shoal.model.errors import FailedPrecondition, InvalidArgument, Unavailable
from shoal.model.formats.wording import first_names
from shoal.model.ids import NodeID
from shoal.model.ingress.floating_ip import (
    FLOATING_SERVICE,
    INSTALL_COMMAND,
    LAN_LABEL,
    FloatingReport,
    Role,
)
from shoal.model.mesh import NodeMeshReport
from shoal.model.objects import Node
from shoal.model.states import Availability

_NAMED = 10
_CHOOSE = "Choose a free address of the nodes' LAN, outside the router's DHCP range"


def check_cluster(view: View, address: str) -> None:
    """Raise if the stored state rules the address out."""
    if FLOATING_IP.holds(view):
        raise FailedPrecondition(
            "the floating IP is paused, because this cluster was created from a backup. If the"
            f" old cluster is gone, run `{TAKE_OVER_COMMAND}` first"
        )
    if view.service_named(FLOATING_SERVICE) is not None and keepalived_service(view) is None:
        raise FailedPrecondition(
            f"the floating IP needs the name of service {FLOATING_SERVICE}: remove it"
        )
    if owners := [node for node in view.nodes() if address in _addresses_of(view, node)]:
        raise _taken(address, owners)


def _addresses_of(view: View, node: Node) -> set[str]:
    """Return what is known also while the node is down."""
    record = view.keyed(NodeMeshReport, node.id)
    return {
        node.addr,
        node.spec.labels.get(LAN_LABEL, ""),
        *public_addresses_of(view, node),
        *(record.report.own_addresses if record else ()),
    }


def check_reports(
    address: str,
    nodes: Sequence[Node],
    chosen: Sequence[Node],
    reports: Mapping[NodeID, FloatingReport],
) -> None:
    """Raise unless the address is free, and one of the ingress's `chosen` nodes can hold it."""
    if owners := [node for node in nodes if node.id in reports and reports[node.id].is_own]:
        raise _taken(address, owners)
    on_lan = [report for report in reports.values() if report.lan]
    if part := next(filter(None, (reserved_part(address, report) for report in on_lan)), ""):
        raise InvalidArgument(f"--floating-ip {address} is {part}. {_CHOOSE}")
    fitting = [node for node in chosen if node.id in reports and reports[node.id].lan]
    if not fitting:
        raise _no_node_fits(address, chosen, reports)
    # A keepalived of this cluster may hold it, also on a node that does not respond.
    is_ours = any(report.role == Role.HOLDER or report.hears_holder for report in on_lan)
    if not is_ours and (mac := next((r.answered_by for r in on_lan if r.answered_by), "")):
        raise FailedPrecondition(
            f"--floating-ip {address} is in use by another machine (MAC address {mac})."
            f" {_CHOOSE}"
        )
    if lacking := [node for node in fitting if not reports[node.id].has_keepalived]:
        raise FailedPrecondition(
            f"a floating IP needs keepalived, which is not installed on {_names(lacking)}: run"
            f" `{INSTALL_COMMAND}` there"
        )
    is_idle = all(reports[node.id].role == Role.NONE for node in fitting)
    if is_idle and all(node.spec.availability != Availability.ACTIVE for node in fitting):
        raise FailedPrecondition(
            f"only {_names(fitting)} could hold {address}, but no new task starts there: run"
            f" `shoal node activate {fitting[0].name}`"
        )


def _no_node_fits(
    address: str, chosen: Sequence[Node], reports: Mapping[NodeID, FloatingReport]
) -> Unavailable | FailedPrecondition:
    if silent := [node for node in chosen if node.id not in reports]:
        return Unavailable(
            f"cannot check --floating-ip {address}: no response from {_names(silent)}."
            " Try again"
        )
    networks = sorted({network for node in chosen for network in reports[node.id].networks})
    choice = (
        f"Choose a free address in {first_names(networks, _NAMED)}"
        if networks
        else "It needs an ingress node that is up and on an IPv4 LAN; see --node-label"
    )
    return FailedPrecondition(
        f"no ingress node has an interface in the subnet of --floating-ip {address}. {choice}"
    )


def _taken(address: str, owners: Sequence[Node]) -> FailedPrecondition:
    return FailedPrecondition(
        f"--floating-ip {address} is an IP address of node {_names(owners)}. {_CHOOSE}"
    )


def _names(nodes: Sequence[Node]) -> str:
    return first_names(sorted(node.name for node in nodes), _NAMED)
