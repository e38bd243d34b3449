"""Problems of tasks that run, but lack a sidecar or cannot reach another service."""

from collections.abc import Iterator

from manager.monitoring.problems.hosts import bring_back
from manager.monitoring.problems.service_actions import ServiceActions
from manager.monitoring.problems.wording import capitalized, listed, sentences
from manager.orchestration.tasks.missing_sidecars import missing_sidecars
from manager.state.app_policies.frozen_backends import FrozenBackend, frozen_backends
from manager.state.app_policies.service_calls import needs
from manager.state.serving import is_deployed_app
from manager.state.view import View, is_stopped
from shoal.model.api.problems import CUT_OFF, WITHOUT_SIDECAR, Problem, ProblemKind, Severity
from shoal.model.apps.versions import app_of
from shoal.model.canary.records import is_candidate
from shoal.model.objects import Service


def cut_off_services(view: View) -> Iterator[Problem]:
    """Yield a problem for each service with tasks that a node without Shoal does not know."""
    away = (node for node in view.nodes() if node.answered_at is not None)
    tasks = (task for node in away for task in view.tasks_of_node(node.id))
    missed: dict[str, tuple[Service, list[FrozenBackend]]] = {}
    for backend in frozen_backends(view, tasks):
        networks = (attachment.network_id for attachment in backend.task.networks)
        for client in (s for network in networks for s in view.services_on_network(network)):
            if client.id == backend.task.service_id or is_candidate(client.spec.labels):
                continue
            if not is_deployed_app(view, app_of(client.spec.labels)):
                continue
            if any(backend.clients(view, client, are_known=False)):
                missed.setdefault(client.spec.name, (client, []))[1].append(backend)
    for client, backends in missed.values():
        yield _cut_off(view, client, backends)


def _cut_off(view: View, client: Service, backends: list[FrozenBackend]) -> Problem:
    needed = [
        backend for backend in backends if needs(view, client.spec, backend.task.service_spec)
    ]
    servers = sorted({backend.task.service_spec.name for backend in needed or backends})
    nodes = {backend.node.name: backend.node for backend in needed or backends}
    return Problem(
        id=f"{CUT_OFF}{client.spec.name}",
        kind=ProblemKind.NODE_UNREACHABLE,
        severity=Severity.ERROR if needed else Severity.WARNING,
        title=f"New tasks of {client.spec.name} cannot reach {listed(servers)}",
        reason=sentences(
            f"Shoal has stopped or hangs on {listed(nodes)}, so containers there exchange"
            " packets only with tasks that had started before",
            "The connections work as soon as Shoal runs there again",
        ),
        services=(client.spec.name,),
        hosts=tuple(nodes),
        actions=tuple(bring_back(view, node) for node in nodes.values()),
    )


def owners_without_sidecars(view: View) -> Iterator[Problem]:
    """Yield a problem for each sidecar of an app that has fewer replicas than its owner."""
    for owner in view.services():
        sidecars = view.sidecars_of(owner.spec.name)
        if not sidecars or is_stopped(view, owner):
            continue
        if not is_deployed_app(view, app_of(owner.spec.labels)):
            continue
        for missing in missing_sidecars(
            view, [owner.spec, *(sidecar.spec for sidecar in sidecars)]
        ):
            if missing.owner != owner.spec:
                continue
            name = missing.sidecar.name
            yield Problem(
                id=f"{WITHOUT_SIDECAR}{owner.spec.name}/{name}",
                kind=ProblemKind.BELOW_REPLICAS,
                severity=Severity.WARNING,
                title=f"Some tasks of {owner.spec.name} run without their sidecar {name}",
                reason=sentences(capitalized(missing.sentence)),
                services=(owner.spec.name, name),
                actions=(
                    ServiceActions(view, [missing.sidecar]).scale(missing.tasks)
                    if missing.is_replicated
                    else ServiceActions(view, [missing.sidecar]).tasks(),
                ),
            )
