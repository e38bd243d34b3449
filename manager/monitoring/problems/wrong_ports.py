"""Reports running tasks that listen on other ports or addresses than their route names."""

from collections import defaultdict
from collections.abc import Container, Iterator

from manager.ingress.traefik_service import proxy_service
from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.ingress import edit_route
from manager.monitoring.problems.service_actions import ServiceActions
from manager.monitoring.problems.wording import listed, sentences
from manager.state.serving import gets_requests
from manager.state.view import View, is_lost
from shoal.model.api.host_usage import WrongPort
from shoal.model.api.problems import Problem, ProblemKind, Severity
from shoal.model.ids import TaskID
from shoal.model.ingress.routes import routes_of
from shoal.model.objects import Service, Task


def wrong_ports(view: View, facts: Facts, explained: Container[str]) -> Iterator[Problem]:
    """Yield a problem for each such service, from its tasks' start until the port opens."""
    found = defaultdict[str, list[tuple[WrongPort, Task, str]]](list)
    for node in view.nodes() if proxy_service(view) is not None else ():
        usage = facts.usages.get(node.id)
        for entry in usage.wrong_ports if usage and not is_lost(node) else ():
            task = view.task(TaskID(entry.task))
            if task is not None and gets_requests(view, task):
                found[task.service_spec.name].append((entry, task, node.name))
    for name, reports in found.items():
        service = view.service_named(name)
        if service and name not in explained and _is_routed(service, reports[0][0]):
            yield _problem(view, service, reports)


def _is_routed(service: Service, entry: WrongPort) -> bool:
    """A route can get another port while its tasks keep running."""
    backends = routes_of(service.spec).backends.values()
    ports = (backend.get("server", {}).get("port") for backend in backends if backend)
    named = {str(port) for port in ports if port}
    return str(entry.port) in named if named else bool(routes_of(service.spec).routers)


def _problem(
    view: View, service: Service, reports: list[tuple[WrongPort, Task, str]]
) -> Problem:
    name, entry, make = service.spec.name, reports[0][0], ServiceActions(view, [service.spec])
    serving = sum(gets_requests(view, task) for task in view.tasks_of_service(service.id))
    fix = make.edit(f"Make the program listen on 0.0.0.0:{entry.port}")
    if entry.open_ports:
        only_port = str(entry.open_ports[0]) if len(entry.open_ports) == 1 else "PORT"
        fix = edit_route(view, service.spec, only_port)
    return Problem(
        id=f"closed-port/{name}",
        kind=ProblemKind.ROUTE,
        severity=Severity.CRITICAL if len(reports) == serving else Severity.ERROR,
        title=f"The ingress cannot connect to {listed(routes_of(service.spec).hosts) or name}",
        reason=sentences(
            f"The route names port {entry.port}, but {name} listens on"
            f" {listed(entry.listeners)}"
        ),
        since=min(task.created_at for _, task, _ in reports),
        services=(name,),
        hosts=tuple(sorted({host for _, _, host in reports})),
        actions=(fix, make.logs()),
    )
