"""Blames a lost node for the problems that follow from its loss, so that it is one problem."""

from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.monitoring.problems.down_backends import OF_PROGRAMS, OF_REQUESTS
from manager.monitoring.problems.service_actions import deploy_again
from manager.monitoring.problems.services import Trouble, worst
from manager.monitoring.problems.wording import sentences
from manager.state.app_policies.service_calls import needed_services
from manager.state.serving import awaits_successor, gets_requests, is_down
from manager.state.view import View
from shoal.model.api.problems import Action, Problem, ProblemKind, Severity
from shoal.model.apps.versions import app_of
from shoal.model.defaults import image_of
from shoal.model.ids import NodeID, TaskID
from shoal.model.objects import Node

_NOTICED_WITHIN = timedelta(minutes=1)
"""A client can notice the loss of a node this long before the leader does."""
_OF_COPIES = (f"{ProblemKind.VOLUME_ONE_COPY}/", f"{ProblemKind.VOLUME_UNAVAILABLE}/")


def node_of_lost_dependency(
    view: View, trouble: Trouble, away: Sequence[Node], blamed: Mapping[NodeID, list[Trouble]]
) -> NodeID | None:
    """Return the node whose loss took down a service that this one calls, before it failed."""
    task = trouble.task
    if not (away and task) or trouble.cause.kind not in OF_PROGRAMS:
        return None
    began = task.status.timestamp if trouble.is_failed_run else trouble.since
    needed = needed_services(view, trouble.standing.service.spec)
    for node in away:
        down = {other.name for other in blamed.get(node.id, ()) if not other.serving}
        if _is_after_loss(began, node) and not down.isdisjoint(needed):
            return node.id
    return None


def _is_after_loss(time: datetime | None, node: Node) -> bool:
    lost_at = node.lost_since or node.down_since
    return time is not None and lost_at is not None and time >= lost_at - _NOTICED_WITHIN


def with_effects_of_losses(view: View, problems: Iterable[Problem]) -> list[Problem]:
    """Merge each problem that a down node explains into that node's problem."""
    problems = list(problems)
    causes = {problem.id: problem for problem in problems}
    down = [node for node in view.nodes() if is_down(node) and f"host/{node.id}" in causes]
    # A service without its image counts as lost for the problems of its clients.
    for explains in (_had_image, _had_copy_or_backend):
        for node in down:
            cause = causes[f"host/{node.id}"]
            if effects := [p for p in problems if explains(view, node, cause, p)]:
                causes[cause.id] = _merged(view, node, cause, effects)
                problems = [p for p in problems if p is not cause and p not in effects]
                problems.append(causes[cause.id])
    return problems


def _had_image(view: View, node: Node, _cause: Problem, problem: Problem) -> bool:
    """Whether the successor of a task on the node cannot get the image that ran there."""
    task = view.task(TaskID(problem.task_id))
    if problem.kind is not ProblemKind.IMAGE_MISSING or task is None:
        return False
    return any(
        awaits_successor(view, lost)
        and image_of(lost.service_spec) == image_of(task.service_spec)
        for lost in view.tasks_of_node(node.id)
    )


def _had_copy_or_backend(view: View, node: Node, cause: Problem, problem: Problem) -> bool:
    if problem.id.startswith(_OF_COPIES):
        down = {other.name for other in view.nodes() if is_down(other)}
        return node.name in problem.hosts and down.issuperset(problem.hosts)
    is_of_client = problem.id.startswith(OF_REQUESTS) or (
        problem.id.startswith("service/") and problem.kind in OF_PROGRAMS
    )
    if not is_of_client or not _is_after_loss(problem.since, node):
        return False
    clients = filter(None, map(view.service_named, problem.services))
    needed = {name for client in clients for name in needed_services(view, client.spec)}
    backends = filter(None, map(view.service_named, needed.intersection(cause.services)))
    return any(
        not any(gets_requests(view, task) for task in view.tasks_of_service(backend.id))
        for backend in backends
    )


def _merged(view: View, node: Node, cause: Problem, effects: Sequence[Problem]) -> Problem:
    """The node's return ends everything, so it stays the first fix. Giving it up stays last.

    A client's own reason and fixes are left out, because they only point to its backend.
    """
    effects = sorted(effects, key=lambda effect: effect.id)
    detailed = [
        effect
        for effect in effects
        if effect.id.startswith(_OF_COPIES) or effect.kind is ProblemKind.IMAGE_MISSING
    ]
    reasons = (
        sentences(effect.title, effect.reason if effect in detailed else "")
        for effect in effects
    )
    fixes = [action for effect in detailed for action in _fixes(view, effect)]
    returns = () if node.left else cause.actions[:1]
    actions: dict[tuple[str, str], Action] = {}
    for action in (*returns, *fixes, *cause.actions):
        actions.setdefault((action.label, action.command), action)
    # A service that is only at risk must not be listed as failing, but its app shows the risk.
    failing = (p for p in effects if p.severity is not Severity.WARNING)
    services = dict.fromkeys(name for p in (cause, *failing) for name in p.services)
    apps = _apps_of(view, effects) if services else []
    return replace(
        cause,
        severity=worst(cause.severity, *(effect.severity for effect in effects)),
        reason=" ".join((cause.reason, *reasons)),
        services=tuple(services),
        apps=tuple(sorted({*cause.apps, *apps})),
        actions=tuple(actions.values()),
    )


def _apps_of(view: View, problems: Iterable[Problem]) -> list[str]:
    services = (view.service_named(name) for problem in problems for name in problem.services)
    return sorted({app_of(service.spec.labels) for service in services if service} - {""})


def _fixes(view: View, effect: Problem) -> list[Action]:
    if effect.kind is not ProblemKind.IMAGE_MISSING:
        return list(effect.actions)
    apps = _apps_of(view, [effect])
    label = "Or build or load the image on a manager, and deploy {} again"
    return [*(deploy_again(view, app, label.format(app)) for app in apps), *effect.actions]
