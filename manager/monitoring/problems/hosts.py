"""Node problems: lost nodes, full disks, ignored limits, and ports used by other programs."""

import re
from collections.abc import Collection, Iterator, Sequence
from itertools import islice
from shlex import quote

from msgspec.structs import replace

from manager.ingress.traefik_service import proxy_service
from manager.monitoring.problems.advice import other_port
from manager.monitoring.problems.causes import memory_limit
from manager.monitoring.problems.common_actions import drain, see_nodes
from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.quorum import Quorum
from manager.monitoring.problems.services import Trouble, worst
from manager.monitoring.problems.volume_backups import restore_advice
from manager.monitoring.problems.volumes import starting_empty, volume_actions
from manager.monitoring.problems.waiting_jobs import waiting_jobs
from manager.monitoring.problems.wording import listed, sentences, size
from manager.state.app_policies.restarting_nodes import is_restarting
from manager.state.app_policies.unattended_tasks import keeps_requests
from manager.state.serving import awaits_successor
from manager.state.view import View, contact_address_of, has_mesh, is_lost
from shoal.model.access.api import Role
from shoal.model.api.host_usage import HostUsage
from shoal.model.api.problems import Action, Problem, ProblemKind, Request, Severity
from shoal.model.api.routes.shoal_routes import NODE_PRUNE, NODE_REMOVE
from shoal.model.api.self_test import MEMORY_REMEDY
from shoal.model.defaults import ingress_ports, protocol_of
from shoal.model.nodes.restarts import RESTART_LIMIT
from shoal.model.objects import Node
from shoal.model.states import Availability, NodeState
from shoal.model.stored_causes import Why, parse_cause

DISK_WARNING = 0.9


def on_host(view: View, node: Node, command: str) -> str:
    """Return a command line that runs a command on the node."""
    return f"ssh {quote(f'root@{contact_address_of(view, node)}')} {command}"


def check_host(view: View, node: Node, label: str = "Check the host") -> Action:
    return Action(label=label, command=on_host(view, node, "shoal doctor"))


def restart_shoal(view: View, node: Node) -> Action:
    """Return the restart of a node's daemons and its etcd. Containers keep running."""
    command = on_host(view, node, "systemctl restart shoal")
    return Action(label=f"Restart Shoal on {node.name}", command=command)


def bring_back(view: View, node: Node) -> Action:
    command = restart_shoal(view, node).command
    return Action(label=f"Power on {node.name}, or restart Shoal there", command=command)


def prune(node: Node) -> Action:
    name = node.name
    return Action(
        label="Delete unused images and the build cache",
        command=f"shoal node prune {quote(name)}",
        request=Request.to(NODE_PRUNE, id=node.id),
        confirm=f"This removes the build cache and unused images of {name}. Images that are"
        " not in a registry would have to be rebuilt.",
    )


def lost_host(
    view: View, quorum: Quorum, node: Node, troubles: Sequence[Trouble], facts: Facts
) -> Problem:
    """Return the problem for a lost node, including the services that it affects."""
    if facts.quorum and _is_reconnecting(node):
        if is_restarting(view, node):
            return _restarting(view, node, troubles)
        return _reconnecting(node, troubles)
    name = node.name
    risk = quorum.sentence if node.manager is not None else ""
    jobs, kept = waiting_jobs(view, node), _services_that_keep_requests(view, node)
    state, cause = "is down", _why_silent(view, node, facts)
    outlook = _replacements(view, node, {*(t.name for t in troubles), *jobs.services})
    if kept or jobs.services:
        cause = "Its host responds, but its agent does not: Shoal has stopped or hangs there"
    if kept:
        outlook = (
            f"Unchecked tasks count as down, but those of {listed(kept)} still get requests"
        )
    if name in facts.floating_ip.holders:
        outlook = f"It still holds the floating IP {facts.floating_ip.address}, with old routes"
    if node.left:
        state, cause = "has left the cluster", "It stays in the list until it is removed"
    elif node.state is not NodeState.DOWN:
        state, outlook = "does not respond", "Its tasks move unless it is back within seconds"
        if parse_cause(node.message).kind is Why.MASS_SILENCE:
            outlook = node.message.capitalize()
    is_planned = (node.left or node.spec.availability == Availability.DRAIN) and not risk
    own = Severity.WARNING if is_planned and not jobs.services else Severity.ERROR
    recovery = restore_advice(view, (trouble.name for trouble in troubles), facts.now)
    others = (trouble for trouble in troubles if trouble.name not in recovery.services)
    by_hand = (first for t in others for first in islice(volume_actions(view, t.task), 1))
    empty = (action for trouble in troubles for action in starting_empty(view, trouble.task))
    giving_up = (*jobs.actions, *recovery.actions, *by_hand, *empty, *_removals(node))
    at_risk = ": the quorum is at risk" if risk and not quorum.spare else ""
    return Problem(
        id=f"host/{node.id}",
        kind=ProblemKind.HOST_LOST,
        severity=worst(own, *(trouble.severity for trouble in troubles)),
        title=f"Node {name} {state}{at_risk}",
        reason=sentences(
            cause, risk, effects(troubles), *jobs.sentences, outlook, *recovery.sentences
        ),
        since=node.lost_since or node.down_since,
        services=tuple(dict.fromkeys((*(t.name for t in troubles), *jobs.services))),
        hosts=(name,),
        actions=(
            *(() if node.left else (bring_back(view, node),)),
            *(giving_up if node.state is NodeState.DOWN or node.left else ()),
        ),
    )


def _replacements(view: View, node: Node, named: Collection[str]) -> str:
    """Say which services, besides those already `named`, have not replaced their tasks."""
    tasks = (task for task in view.tasks_of_node(node.id) if awaits_successor(view, task))
    if waiting := sorted({task.service_spec.name for task in tasks}.difference(named)):
        return f"Its tasks of {listed(waiting)} do not run on another node yet"
    return "" if named else "No service is waiting for it"


def _why_silent(view: View, node: Node, facts: Facts) -> str:
    if node.id in facts.clock_problems:
        return "It is running, but a wrong clock makes its connections fail"
    cause = "Its agent does not respond: the host is off or disconnected, or Shoal has stopped"
    return f"{cause}, or it has no path through the mesh" if has_mesh(view) else cause


def _services_that_keep_requests(view: View, node: Node) -> list[str]:
    tasks = (task for task in view.tasks_of_node(node.id) if keeps_requests(view, task))
    return sorted({task.service_spec.name for task in tasks})


def _is_reconnecting(node: Node) -> bool:
    """Whether a lost node is not down yet, and nothing shows that its host is gone."""
    is_silent = parse_cause(node.message).kind in (Why.NO_RESPONSE, Why.MASS_SILENCE)
    return node.state is not NodeState.DOWN and not node.left and not is_silent


def _reconnecting(node: Node, troubles: Sequence[Trouble]) -> Problem:
    return Problem(
        id=f"host/{node.id}",
        kind=ProblemKind.HOST_LOST,
        severity=worst(Severity.WARNING, *(trouble.severity for trouble in troubles)),
        title=f"Node {node.name} is reconnecting",
        reason=sentences(
            "Its agent has no session, as for a few seconds after a restart of Shoal there or"
            " on a manager",
            effects(troubles),
            "Its tasks move unless it is back within seconds",
        ),
        since=node.lost_since,
        services=tuple(trouble.name for trouble in troubles),
        hosts=(node.name,),
        actions=(see_nodes("See whether it is back"),),
    )


def _restarting(view: View, node: Node, troubles: Sequence[Trouble]) -> Problem:
    name, minutes = node.name, RESTART_LIMIT.seconds // 60
    return replace(
        _reconnecting(node, troubles),
        title=f"Shoal is restarting on {name}",
        reason=sentences(
            "Shoal was restarted or stopped there, and its containers keep running",
            effects(troubles),
            f"The node keeps its tasks for {minutes} minutes, unless its host stops responding",
        ),
        actions=(
            Action(
                label="If Shoal was stopped, start it",
                command=on_host(view, node, "systemctl start shoal"),
            ),
            drain(node, "Move its tasks now"),
        ),
    )


def _removals(node: Node) -> Iterator[Action]:
    name = node.name
    if not node.left:
        yield Action(
            label="If it is lost for good, replace it, and lose its volumes",
            command=f"shoal node add --replace {quote(name)} USER@HOST",
        )
    yield Action(
        label="Remove the node, and lose its volumes",
        command=f"shoal node rm {quote(name)}",
        request=Request.to(NODE_REMOVE, id=node.id),
        confirm=f"{name} can only return by joining again. Its volumes remain on its disk.",
    )


def effects(troubles: Sequence[Trouble]) -> str:
    clauses = [re.sub("^The ", "the ", trouble.effect) for trouble in troubles]
    return f"As a result: {listed(clauses)}" if troubles else ""


def _used(free: int, total: int) -> float:
    return 1 - free / total if total else 0


def disk_fullness(usage: HostUsage) -> float:
    """Return the used fraction of bytes or inodes, whichever is larger."""
    inodes = _used(usage.free_inodes, usage.inodes)
    return max(inodes, _used(usage.free_disk_bytes, usage.disk_bytes))


def filling_disk(
    view: View, node: Node, usage: HostUsage, troubles: Sequence[Trouble]
) -> Problem:
    """Return the problem for a nearly full disk, including the services it affects."""
    name, fullness = node.name, disk_fullness(usage)
    left = f"{size(usage.free_disk_bytes)} of {size(usage.disk_bytes)}"
    if fullness > _used(usage.free_disk_bytes, usage.disk_bytes):
        left = f"{usage.free_inodes} of {usage.inodes} inodes"
    own = Severity.ERROR if usage.is_disk_full else Severity.WARNING
    disk = f'"$(stat -c %m {quote(usage.directory)})"'
    look = on_host(view, node, quote(f"du -xah {disk} | sort -h | tail -30"))
    return Problem(
        id=f"disk/{node.id}",
        kind=ProblemKind.DISK_FILLING,
        severity=worst(own, *(trouble.severity for trouble in troubles)),
        title=f"The disk of {name} is {'' if usage.is_disk_full else f'{fullness:.0%} '}full",
        reason=sentences(
            f"{left} are free for {usage.directory}, on the file system {usage.file_system}",
            "On a full disk, tasks cannot start, images cannot be pulled and volumes cannot"
            " grow",
            effects(troubles),
        ),
        services=tuple(trouble.name for trouble in troubles),
        hosts=(name,),
        actions=(
            prune(node),
            Action(
                label="See what else can be freed",
                command="shoal df",
                link="/usage/disk",
                role=Role.VIEWER,
            ),
            Action(
                label="If that is not enough, find and remove the largest files", command=look
            ),
        ),
    )


def ignored_memory_limits(view: View, facts: Facts) -> Iterator[Problem]:
    """Yield a warning for each node that runs tasks without their memory limits."""
    for node in view.nodes():
        usage = facts.usages.get(node.id)
        if usage is None or not usage.ignores_memory_limits or is_lost(node):
            continue
        tasks = view.tasks_of_node(node.id)
        limited = {task.service_id for task in tasks if not task.ended and memory_limit(task)}
        if names := sorted(s.spec.name for s in view.services() if s.id in limited):
            yield Problem(
                id=f"memory-limits/{node.id}",
                kind=ProblemKind.OUT_OF_MEMORY,
                severity=Severity.WARNING,
                title=f"Memory limits have no effect on {node.name}",
                reason=sentences(
                    f"Its kernel has no memory controller, so {listed(names)} can use all of"
                    " its memory",
                    f"To fix it, {MEMORY_REMEDY}",
                ),
                hosts=(node.name,),
                actions=(check_host(view, node),),
            )


def taken_ports(view: View) -> Iterator[Problem]:
    """Yield a problem for each routing mesh port that some nodes cannot open."""
    nodes = [node for node in view.nodes() if not is_lost(node)]
    taken: dict[tuple[int, str], list[tuple[Node, str]]] = {}
    for node in nodes:
        for entry in node.taken_ports:
            taken.setdefault((entry.port, entry.protocol), []).append((node, entry.reason))
    for service in view.services() if taken else ():
        for port in ingress_ports(service.endpoint.ports):
            number, protocol, name = port.published_port, protocol_of(port), service.spec.name
            if not (holders := taken.get((number, protocol))):
                continue
            hosts, (node, why) = sorted(node.name for node, _ in holders), holders[0]
            find = on_host(view, node, f"ss -lnp --{protocol} sport = :{number}")
            stop = Action(label="Find the other program and stop it", command=find)
            is_fixed = service is proxy_service(view)
            yield Problem(
                id=f"port/{number}/{protocol}",
                kind=ProblemKind.PORT_TAKEN,
                severity=Severity.CRITICAL if len(hosts) == len(nodes) else Severity.ERROR,
                title=f"{name} cannot be reached on {listed(hosts)}: port {number} is taken",
                reason=sentences(
                    f"Another program uses port {number}/{protocol} on {node.name}: {why}",
                    "The service gets the port as soon as it is free",
                ),
                services=(name,),
                hosts=tuple(hosts),
                actions=(stop,) if is_fixed else (other_port(view, service, number), stop),
            )
