"""Builds the list of problems: one per cause, most severe first."""

from collections import defaultdict
from collections.abc import Container, Iterable, Iterator, Sequence

from manager.monitoring.problems import (
    cluster,
    definition_backups,
    hosts,
    image_backups,
    ingress,
    old_nodes,
    shutdowns,
    volume_backups,
    volumes,
)
from manager.monitoring.problems.advice import would_take
from manager.monitoring.problems.alert_channels import failing_channels
from manager.monitoring.problems.autoscaling import services_at_max
from manager.monitoring.problems.backup_destination import Refusal, refusal
from manager.monitoring.problems.canaries import canary_problems
from manager.monitoring.problems.container_data import data_outside_volumes
from manager.monitoring.problems.copied_nodes import copied_nodes
from manager.monitoring.problems.cron_runs import blocked_cron_jobs
from manager.monitoring.problems.crowded_services import crowded_services
from manager.monitoring.problems.disk_contents import disk_problem
from manager.monitoring.problems.dns_records import dns_problems
from manager.monitoring.problems.domains import unserved_domains
from manager.monitoring.problems.down_backends import with_absent_backends
from manager.monitoring.problems.earlier_state import earlier_state, nodes_ahead
from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.failed_restores import failed_restores
from manager.monitoring.problems.failed_values import with_new_values
from manager.monitoring.problems.first_starts import (
    interrupted_starts,
    slow_canaries,
    with_ways_on_and_back,
)
from manager.monitoring.problems.floating_ip import floating_ip_problems, is_paused_keepalived
from manager.monitoring.problems.git_sources import with_git_problems
from manager.monitoring.problems.host_reports import reported_problems
from manager.monitoring.problems.ingress_paths import broken_paths, closed_task_ports
from manager.monitoring.problems.kept_networks import still_kept_networks
from manager.monitoring.problems.killed_processes import killed_processes
from manager.monitoring.problems.log_servers import unreachable_log_servers
from manager.monitoring.problems.lost_dependencies import (
    node_of_lost_dependency,
    with_effects_of_losses,
)
from manager.monitoring.problems.missing_backends import (
    cut_off_services,
    owners_without_sidecars,
)
from manager.monitoring.problems.missing_reports import missing_reports
from manager.monitoring.problems.partial_updates import partial_updates
from manager.monitoring.problems.planned_work import with_planned_work
from manager.monitoring.problems.quorum import quorum_of
from manager.monitoring.problems.reboots import reboot_problems
from manager.monitoring.problems.replicated_volumes import replication_problems
from manager.monitoring.problems.restore_undo import with_restore_undo
from manager.monitoring.problems.rollback_actions import with_rollback_actions
from manager.monitoring.problems.root_expiry import expiring_root
from manager.monitoring.problems.scheduled_updates import with_failed_updates
from manager.monitoring.problems.service_state import Standing
from manager.monitoring.problems.services import Trouble, service_problem, trouble_of_service
from manager.monitoring.problems.take_over import pending_take_over
from manager.monitoring.problems.unreachable_nodes import unreachable_nodes
from manager.monitoring.problems.unsteady_leader import unsteady_leader
from manager.monitoring.problems.user_certificates import expiring_user_certificates
from manager.monitoring.problems.wrong_ports import wrong_ports
from manager.state.app_policies.begun_migrations import has_no_time_limit
from manager.state.app_policies.job_runs import blocking_run
from manager.state.view import View, is_lost, is_shutting_down, is_stopped
from shoal.model.api.problems import Problem, ProblemKind, Severity
from shoal.model.ids import NodeID
from shoal.model.nodes.release import needs_upgrade
from shoal.model.objects import Node
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why, parse_cause

_RANKS: dict[str, int] = {name: rank for rank, name in enumerate((*Severity, *ProblemKind))}


def diagnose(view: View, standings: Iterable[Standing], facts: Facts) -> tuple[Problem, ...]:
    """Return all problems. `standings` may omit healthy services."""
    ahead, planned, lost = _absent_nodes(view)
    filling = {
        node.id: (node, usage)
        for node in view.nodes()
        if (usage := facts.usages.get(node.id)) and not is_lost(node)
        if hosts.disk_fullness(usage) >= hosts.DISK_WARNING
    }
    troubles = _troubles(view, standings, facts)
    by_host, by_id = _by_cause(view, troubles, [*ahead, *lost, *planned], filling)
    full = {node.id for node, usage in filling.values() if usage.is_disk_full}
    quorum = quorum_of(view, () if facts.quorum else facts.silent)
    broken = {trouble.name for trouble in troubles if trouble.severity != Severity.WARNING}
    broken |= {service.spec.name for service in view.services() if is_stopped(view, service)}
    troubled = {trouble.name for trouble in troubles}
    refused = refusal(view, facts)
    problems = [
        *cluster.quorum_problems(view, facts),
        *earlier_state(view, ahead, by_host),
        *(
            old_nodes.lost_node(view, quorum, node, by_host[node.id], facts)
            for node in lost
            if facts.quorum or node.manager is None or by_host[node.id]
        ),
        *shutdowns.planned_outages(view, quorum, planned, by_host, facts),
        *(disk_problem(view, node, by_host[node.id], facts) for node, _ in filling.values()),
        *reported_problems(view, facts, refused.explained if refused else ()),
        *_of_connections(view, facts),
        *hosts.ignored_memory_limits(view, facts),
        *unreachable_log_servers(view, facts),
        *hosts.taken_ports(view),
        *(p for p in replication_problems(view) if not shutdowns.is_expected(view, p)),
        *reboot_problems(view, facts.now),
        *volumes.left_behind(view, facts),
        *data_outside_volumes(view, facts),
        *(_of_service(view, group, facts) for group in by_id.values()),
        *killed_processes(view, facts, troubled),
        *partial_updates(view, facts, troubled),
        *still_kept_networks(view),
        *canary_problems(view, facts, troubled),
        *slow_canaries(view, facts),
        *interrupted_starts(view, facts),
        *services_at_max(view, facts, troubled),
        *crowded_services(view, facts, troubled),
        *owners_without_sidecars(view),
        *blocked_cron_jobs(view, facts.now, {t.name for t in troubles if not t.is_failed_run}),
        *cluster.store_problems(view, facts, full),
        *pending_take_over(view, facts.now),
        *expiring_user_certificates(view, facts.now),
        *expiring_root(view, facts),
        *_of_backups(view, facts, refused),
        *_of_ingress(view, facts, broken),
    ]
    if facts.shows_nodes:
        problems = with_effects_of_losses(view, problems)
    problems = _with_fixes_of_apps(view, problems, facts)
    problems = with_planned_work(view, problems, facts.now)
    return tuple(sorted(problems, key=lambda p: (_RANKS[p.severity], _RANKS[p.kind], p.id)))


def _with_fixes_of_apps(view: View, problems: list[Problem], facts: Facts) -> list[Problem]:
    """Add what follows from the apps' releases, values, restores, updates and git sources."""
    problems = with_new_values(view, with_rollback_actions(view, problems, facts), facts)
    problems = with_restore_undo(view, problems, facts.now)
    problems = with_failed_updates(view, problems)
    return with_git_problems(view, facts, problems)


def _troubles(view: View, standings: Iterable[Standing], facts: Facts) -> list[Trouble]:
    return [
        found
        for standing in standings
        if not is_paused_keepalived(view, standing.service)
        if (found := trouble_of_service(standing, facts))
        if not (found.task and blocking_run(view, found.task))  # the node's problem covers it
    ]


def _absent_nodes(view: View) -> tuple[list[Node], list[Node], list[Node]]:
    """Return the nodes that are refused for their newer state, shutting down, and lost."""
    ahead = nodes_ahead(view)
    refused = {node.id for node in ahead}
    others = [node for node in view.nodes() if node.id not in refused]
    planned = [node for node in others if _is_expected_back(view, node)]
    lost = [node for node in others if is_lost(node) and not _is_expected_back(view, node)]
    return ahead, planned, lost


def _is_expected_back(view: View, node: Node) -> bool:
    return is_shutting_down(view, node.id) and not needs_upgrade(node.description)


def _of_service(view: View, troubles: Sequence[Trouble], facts: Facts) -> Problem:
    problem, task = service_problem(view, troubles, facts), troubles[0].task
    if task is not None and has_no_time_limit(view, task):
        return with_ways_on_and_back(view, problem, task, facts)
    return with_absent_backends(view, problem)


def _of_connections(view: View, facts: Facts) -> Iterator[Problem]:
    yield from (unreachable := list(unreachable_nodes(view, facts)))
    yield from missing_reports(view, facts, unreachable)
    yield from unsteady_leader(view, facts)
    yield from copied_nodes(view)
    yield from old_nodes.connected_old_nodes(view)
    yield from cut_off_services(view)
    yield from failing_channels(view, facts)


def _of_backups(view: View, facts: Facts, refused: Refusal | None) -> Iterator[Problem]:
    explained = frozenset[str]()
    if refused is not None:
        explained = refused.explained
        yield refused.problem
    problems = (
        *cluster.backup_problems(view, facts),
        *volume_backups.backup_risks(view, facts, explained),
        *failed_restores(view),
        *image_backups.image_backup_problems(view),
        *definition_backups.definition_backup_problems(view),
    )
    yield from (problem for problem in problems if problem.id not in explained)


def _of_ingress(view: View, facts: Facts, broken: set[str]) -> Iterator[Problem]:
    yield from cluster.certificate_problems(view, facts)
    yield from cluster.route_problems(view, facts, broken)
    yield from unserved_domains(view)
    yield from dns_problems(view)
    yield from ingress.missing_ingress(view)
    yield from ingress.unprotected_domains(view)
    yield from floating_ip_problems(view, facts)
    yield from ingress.forgeable_addresses(view)
    yield from (paths := list(broken_paths(view, facts, broken)))
    explained = broken | {route.service for route in facts.routes} | _services_of(paths)
    yield from (wrong := list(wrong_ports(view, facts, explained)))
    explained |= _services_of(wrong)
    yield from (failing := list(ingress.failing_routes(view, facts, explained)))
    yield from closed_task_ports(view, facts, explained | _services_of(failing))


def _services_of(problems: Iterable[Problem]) -> set[str]:
    return {name for problem in problems for name in problem.services}


def _by_cause(
    view: View, troubles: Iterable[Trouble], away: Sequence[Node], filling: Container[NodeID]
) -> tuple[dict[NodeID, list[Trouble]], dict[str, list[Trouble]]]:
    """Group the troubles by the node that is to blame, and the others by their problem."""
    by_host: dict[NodeID, list[Trouble]] = defaultdict(list)
    by_id: dict[str, list[Trouble]] = defaultdict(list)
    others: list[Trouble] = []
    for trouble in sorted(troubles, key=lambda one: one.name):
        if trouble.task and parse_cause(trouble.task.status.err).kind is Why.UNRESTORED:
            continue  # the restore's problem covers it
        host = _host_to_blame(trouble, away, filling)
        (by_host[host] if host else others).append(trouble)
    for trouble in others:
        host = node_of_lost_dependency(view, trouble, away, by_host)
        (by_host[host] if host else by_id[trouble.problem_id]).append(trouble)
    return by_host, by_id


def _host_to_blame(
    trouble: Trouble, lost: Sequence[Node], filling: Container[NodeID]
) -> NodeID | None:
    task, standing = trouble.task, trouble.standing
    if task is not None and task.status.state > TaskState.PENDING:
        is_full = trouble.cause.kind is ProblemKind.DISK_FILLING and task.node_id in filling
        is_cut_off = not task.ended and any(n.id == task.node_id and is_lost(n) for n in lost)
        return task.node_id if is_full or is_cut_off else None
    if task is not None and parse_cause(task.status.err).kind is Why.VOLUME_HELD:
        return None
    if standing.tasks.lacks_nodes or (task and task.status.state is TaskState.PENDING):
        return next(
            (node.id for node in lost if would_take(node, standing.service, task)), None
        )
    return None
