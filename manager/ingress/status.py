"""Builds the status that `shoal ingress status` shows. Pure."""

from collections.abc import Sequence

from manager.ingress.certificates.inventory import digest
from manager.ingress.certificates.names import directory_of
from manager.ingress.dns.zones import managed_names
from manager.ingress.front_proxies import proxy_status
from manager.ingress.routing_table import routing_table
from manager.ingress.traefik_service import (
    ingress_nodes,
    proxy_service,
    proxy_tasks,
)
from manager.orchestration.tasks.global_nodes import constraints_of
from manager.state.serving import is_down, is_wanted_and_running
from manager.state.view import (
    View,
    creation_order,
    floating_ip_of,
    has_mesh,
    public_addresses_of,
)
from shoal.model.ingress.api import IngressHost, IngressSpec, IngressStatus
from shoal.model.ingress.certificates import RefusedEmail
from shoal.model.ingress.domain_label import INGRESS_PORTS
from shoal.model.ingress.settings import SETTINGS, IngressSettings
from shoal.model.ingress.traefik_source import AUTO, IMAGE, OFFICIAL_IMAGE
from shoal.model.nodes.public_addresses import NodeAddresses
from shoal.model.objects import Node, Service, Task
from shoal.model.services.constraints import first_unmet
from shoal.model.states import Availability, TaskState

_LEAVING = "a stopping Traefik still serves open connections"


def ingress_status(view: View) -> IngressStatus:
    settings, service = view.keyed(IngressSettings, SETTINGS), proxy_service(view)
    spec = settings.spec if settings is not None else IngressSpec()
    if service is None:
        return IngressStatus(
            on=False, configured=settings is not None, spec=spec, proxies=proxy_status(view)
        )
    container = service.spec.task_template.container_spec
    current = [
        task
        for task in sorted(view.tasks_of_service(service.id), key=creation_order)
        if task.spec.container_spec == container
        and task.spec.force_update == service.spec.task_template.force_update
    ]
    leaving = {
        task.node_id
        for task in proxy_tasks(view)
        if not task.wanted and task.status.state is TaskState.RUNNING
    }
    hosts = []
    for node in sorted(view.nodes(), key=lambda node: node.hostname):
        state, message = _state(
            view, service, node, [t for t in current if t.node_id == node.id]
        )
        if node.id in leaving and not is_down(node):
            message = "; ".join(filter(None, (message, _LEAVING)))
        hosts.append(_host(view, node, state, message))
    table = routing_table(view)
    refused = view.keyed(RefusedEmail, digest(directory_of(spec)))
    return IngressStatus(
        on=True,
        configured=True,
        spec=spec,
        hosts=tuple(hosts),
        routes=table.routes,
        problems=table.problems,
        dns_names=tuple(name.name for _, name in managed_names(view)),
        has_mesh=has_mesh(view),
        floating_ip=floating_ip_of(view) or "",
        image=container.image if container else "",
        pinned_image=OFFICIAL_IMAGE if spec.traefik in (AUTO, IMAGE) else "",
        proxies=proxy_status(view),
        is_email_refused=refused is not None and refused.email == spec.email,
    )


def _host(view: View, node: Node, state: str, message: str) -> IngressHost:
    public, record = public_addresses_of(view, node), view.keyed(NodeAddresses, node.id)
    is_serving = state in ("running", "forwarding")
    is_unchecked = not record.is_checked if record else has_mesh(view)
    if record and record.is_checked and is_serving and not public:
        closed = ", ".join(ip for ip, responds in record.checks.items() if not responds)
        reason = f"port 80 is not reachable at {closed}" if closed else "it has no public IP"
        message = "; ".join(filter(None, (message, f"not for the DNS: {reason}")))
    return IngressHost(
        name=node.hostname,
        address=next(iter(public), ""),
        state=state,
        message=message,
        public_addresses=public,
        is_checking=is_unchecked and is_serving and bool(ingress_nodes(view)),
    )


def _state(view: View, service: Service, node: Node, tasks: Sequence[Task]) -> tuple[str, str]:
    if is_down(node):
        return "down", ""
    if taken := [
        port for port in node.taken_ports if (port.protocol, port.port) in INGRESS_PORTS
    ]:
        return "failed", "; ".join(map(str, taken))
    if first_unmet(constraints_of(service.spec) or (), node) is not None:
        return "forwarding", "it does not have the label"
    if running := next(filter(is_wanted_and_running, reversed(tasks)), None):
        error = next((task.status.err for task in tasks if task.id == running.replaces), "")
        return "running", f"replaces one that failed: {error}" if error else ""
    if node.spec.availability != Availability.ACTIVE:
        return "forwarding", f"its availability is {node.spec.availability}"
    ended = [task for task in tasks if task.ended and task.spec_version == service.spec_version]
    if ended and ended[-1].status.err:
        return "failed", ended[-1].status.err
    return "starting", tasks[-1].status.message if tasks else ""
