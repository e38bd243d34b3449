"""The addresses and ports of the tasks behind a backend. Pure."""

from collections.abc import Iterable

import msgspec
from msgspec import field
from msgspec.structs import replace

from manager.ingress.added_sidecars import awaited_sidecars, sidecar_seconds
from manager.ingress.handover import possible_specs, takes_route
from manager.ingress.traefik_service import proxy_service
from manager.orchestration.tasks.slots import OutdatedTasks, comparable_template
from manager.orchestration.tasks.update_rules import rolls_back
from manager.state.app_policies.broken_sites import bypasses_broken_tasks
from manager.state.app_policies.expected_ports import (
    expected_ports,
    is_first_start_of_database,
    with_udp_ports,
)
from manager.state.app_policies.unattended_tasks import is_backend
from manager.state.serving import gets_requests
from manager.state.sidecars import task_with_network
from manager.state.slot_marks import is_replacing_at_once
from manager.state.view import View
from shoal.model.assignment import RoutedPorts
from shoal.model.canary.records import CANDIDATE_OF_LABEL, is_candidate
from shoal.model.defaults import endpoint_of, image_of, is_job, is_on_host_network, protocol_of
from shoal.model.formats.addresses import bracketed
from shoal.model.ids import TaskID
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.ingress.port_readiness import (
    IMAGE_PORT,
    default_port,
    depends_on_image,
    route_port,
)
from shoal.model.ingress.routes import routes_of
from shoal.model.ingress.settings import ExposedPorts
from shoal.model.ingress.traefik_options import Options
from shoal.model.objects import Service, Task
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState

_SERVER_SECONDS, _WORKER_SECONDS = 30, 3
"""How long to wait for a port of a task that publishes one, and of one that may open none."""
_NO_PORT = (
    "its image exposes no port: specify the container port, as in app.example.com:8080 or"
    " in the label traefik.http.services.NAME.loadbalancer.server.port"
)
_NO_ADDRESS = (
    "all its networks are internal, so the ingress cannot reach it: add one that is not"
)


class Servers(msgspec.Struct):
    """A backend's `servers` for Traefik, and the addresses that the firewall must allow.

    `tasks` has the name of the task at each server's `IP:PORT`.
    """

    entries: list[Options] = field(default_factory=list)
    reachable: set[tuple[str, int]] = field(default_factory=set)
    tasks: dict[str, str] = field(default_factory=dict)
    problem: str = ""


def servers_of(
    view: View, service: Service, backend: str, options: Options, tasks: Iterable[Task]
) -> Servers:
    """Return the Traefik servers among `tasks`, given a backend's load balancer `options`."""
    server = options.get("server", {})
    common = {key: server[key] for key in ("weight", "preservePath") if key in server}
    if server.get("url"):
        return Servers([{"url": server["url"], **common}])
    found, broken = Servers(), _broken_tasks(view, service)
    for task in tasks:
        if task.id in broken or not is_backend(view, task):
            continue
        spec, own = _as_started(service, task, backend, server)
        port = backend_port(view, spec, task, own)
        address = task_address(view, task)
        if port == 0 or not address:
            found.problem = _NO_PORT if address else _NO_ADDRESS
        elif port is not None:
            url = f"{own.get('scheme', 'http')}://{address}:{port}"
            found.entries.append({"url": url, **common})
            found.tasks[f"{address}:{port}"] = task.name
            checked = options.get("healthCheck", {}).get("port", port)
            found.reachable |= {
                (a, p) for a in task.status.addresses[:1] for p in (port, checked)
            }
    return found


def _broken_tasks(view: View, service: Service) -> set[TaskID]:
    """Return the tasks of a site that gave only errors, once its rollback has a task ready."""
    if not bypasses_broken_tasks(view, service.spec):
        return set()
    serving = [task for task in view.tasks_of_service(service.id) if gets_requests(view, task)]
    broken = {task.id for task in filter(OutdatedTasks(view, service).includes, serving)}
    return broken if len(broken) < len(serving) and not rolls_back(service) else set()


def _as_started(
    service: Service, task: Task, backend: str, server: Options
) -> tuple[ServiceSpec, Options]:
    """Return the spec and server options that a task was started with."""
    made_from = comparable_template(task.service_spec)
    wanted = comparable_template(service.spec)
    if task.service_id == service.id and made_from.container_spec != wanted.container_spec:
        # The previous spec has labels that were corrected after the task had started.
        for spec in filter(None, (service.previous_spec, task.service_spec)):
            options = routes_of(spec).backends.get(backend)
            if (
                options is not None
                and comparable_template(spec).container_spec == made_from.container_spec
            ):
                return spec, options.get("server", {})
    return service.spec, server


def task_address(view: View, task: Task) -> str:
    """Return the IP address at which the ingress reaches a task; "" if there is none."""
    node = view.node(task.node_id) if task.node_id is not None else None
    if node is not None and is_on_host_network(task_with_network(view, task).spec):
        return bracketed(node.addr)
    return next(iter(task.status.addresses), "")


def backend_port(view: View, spec: ServiceSpec, task: Task, server: Options) -> int | None:
    """Return a task's port for a backend's server options; 0 if missing, None if unknown."""
    return server.get("port") or _default_port(view, spec, task)


def _default_port(view: View, spec: ServiceSpec, task: Task) -> int | None:
    """Return the port for a route that sets none; 0 if missing, None if unknown yet."""
    published = _published(spec)
    known = view.keyed(ExposedPorts, task.service_id) if depends_on_image(published) else None
    if known is None or not known.by_image:
        return default_port(published) or None
    # Until the leader has inspected a new image, assume the ports of the previous one.
    exposed = known.by_image.get(image_of(task.service_spec), [*known.by_image.values()][-1])
    return route_port(published, exposed)


def _published(spec: ServiceSpec) -> tuple[int, ...]:
    ports = endpoint_of(spec).ports
    return tuple(port.target_port for port in ports if port.protocol in ("", "tcp"))


def route_owner(view: View, service: Service) -> Service:
    """Return the service whose routes lead to this one: for a candidate, the one it copies."""
    name = service.spec.labels.get(CANDIDATE_OF_LABEL)
    return (view.service_named(name) if name else None) or service


def is_routed(view: View, task: Task) -> bool:
    """Whether a task is an ingress backend, by its current or earlier labels."""
    if proxy_service(view) is None:
        return False
    if is_candidate(task.service_spec.labels):
        return True
    service = view.service(task.service_id)
    present = (*possible_specs(view, service), service.previous_spec) if service else ()
    specs = (task.service_spec, *present)
    return any(spec is not None and routes_of(spec).backends for spec in specs)


def routed_ports(view: View, task: Task) -> RoutedPorts | None:
    """Return the ports and sidecars that a task needs to count as running; None if none."""
    is_starting = task.wanted and task.status.state < TaskState.RUNNING
    service = view.service(task.service_id) if is_starting else None
    if service is None or is_job(service.spec):
        return None
    ports = _own_ports(view, route_owner(view, service), task)
    ports = with_udp_ports(view, service, task, ports)
    if is_first_start_of_database(view, task):
        ports = replace(ports or RoutedPorts(), is_database=True)
    if not (sidecars := awaited_sidecars(view, service, task)):
        return ports
    seconds = sidecar_seconds(view, service)
    return replace(ports or RoutedPorts(), sidecars=sidecars, sidecars_within=seconds)


def _own_ports(view: View, service: Service, task: Task) -> RoutedPorts | None:
    if not (ports := route_ports(view, service, task)):
        expected = expected_ports(view, service, task)
        return expected if expected and expected.expected else _any_port(task) or expected
    uses_host_network = is_on_host_network(task_with_network(view, task).spec)
    return RoutedPorts(
        ports=tuple(sorted(ports)),
        host_address=task_address(view, task).strip("[]") if uses_host_network else "",
        in_update=task.service_id != service.id
        or (service.update is not None and not rolls_back(service))
        or takes_route(view, service),
    )


def route_ports(view: View, service: Service, task: Task) -> set[int]:
    """Return the ports of a task that the service's routes lead to.

    Domains count even while the ingress is off, since the first deploy turns it on only after
    its tasks run. Traefik labels then do not count: they may be for the user's own Traefik.
    """
    if DOMAIN_LABEL not in service.spec.labels and proxy_service(view) is None:
        return set()
    routes, ports = routes_of(service.spec), set[int]()
    for backend in {router.backend for router in routes.routers}:
        options = routes.backends.get(backend)
        if options is not None and not options.get("server", {}).get("url"):
            spec, server = _as_started(service, task, backend, options.get("server", {}))
            port = server.get("port")
            ports |= {port} if port else _awaited_by_default(view, spec, task)
    return ports


def _awaited_by_default(view: View, spec: ServiceSpec, task: Task) -> set[int]:
    """Return the ports that a route without a port may get.

    The image's ports are unknown while the ingress is off. The agent waits only briefly for a
    second port, so a closed SSH port does not fail the first deploy.
    """
    if not (published := _published(spec)):
        return {IMAGE_PORT}
    if depends_on_image(published) and view.keyed(ExposedPorts, task.service_id) is None:
        return {default_port(published), IMAGE_PORT}
    return {_default_port(view, spec, task) or IMAGE_PORT}


def _any_port(task: Task) -> RoutedPorts | None:
    """If all tasks are replaced at once, none would answer until their programs listen."""
    if not is_replacing_at_once(task):
        return None
    is_server = any(protocol_of(p) == "tcp" for p in endpoint_of(task.service_spec).ports)
    return RoutedPorts(listens_within=_SERVER_SECONDS if is_server else _WORKER_SECONDS)


def needs_exposed_ports(spec: ServiceSpec) -> bool:
    """Whether a backend's port may come from the image's exposed ports."""
    return depends_on_image(_published(spec)) and any(
        options is not None and not options.get("server", {}).keys() & {"port", "url"}
        for options in routes_of(spec).backends.values()
    )
