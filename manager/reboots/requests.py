"""Begins and cancels a rolling reboot, and sets its schedule. Pure."""

from collections.abc import Iterable, Sequence
from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.cluster_objects.lookup import find_node
from manager.orchestration.services.cron_jobs import why_no_schedule
from manager.orchestration.tasks.cron_schedules import next_run
from manager.reboots.sequence import in_reboot_order
from manager.state.view import View, incarnation_of, machine_of
from shoal.model.api.reboots import RebootRequest
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.ids import NodeID
from shoal.model.nodes.reboots import (
    QUEUE,
    SCHEDULE,
    QueuedNode,
    QueueState,
    RebootSchedule,
    RollingReboot,
    Selection,
)
from shoal.model.objects import Node

LIMIT = timedelta(minutes=15)
"""For a node's moves, and again from its order until the services are ready."""


def selection_of(request: RebootRequest) -> Selection:
    given = {
        Selection.NAMED: bool(request.nodes),
        Selection.ALL: request.all,
        Selection.NEEDED: request.needed,
    }
    if len(chosen := [selection for selection in given if given[selection]]) != 1:
        raise InvalidArgument("choose the nodes by exactly one of Nodes, All and Needed")
    return chosen[0]


def why_needed(view: View, node: NodeID) -> str:
    """Return why a node's machine needs a reboot; "" if it needs none."""
    machine = machine_of(view, node)
    return machine.reboot_needed if machine is not None else ""


def chosen_nodes(
    view: View, selection: Selection, names: Iterable[str], leader: NodeID | None
) -> list[Node]:
    """Return the nodes in the order of their turns."""
    if selection is Selection.NAMED:
        nodes = list({node.id: node for node in (find_node(view, n) for n in names)}.values())
    else:
        nodes = sorted(view.nodes(), key=lambda node: node.name)
    if selection is Selection.NEEDED:
        nodes = [node for node in nodes if why_needed(view, node.id)]
    return in_reboot_order(view, nodes, leader)


def refusal(view: View, nodes: Sequence[Node]) -> str:
    """Return why these nodes must not be rebooted, or ""."""
    cluster = view.cluster()
    locked = [node.name for node in nodes if node.manager is not None]
    if locked and cluster is not None and cluster.spec.encryption_config.auto_lock_managers:
        return (
            f"autolock is on, so {', '.join(locked)} would come back locked. Name only workers."
            " Reboot each manager with `sudo reboot`, and then run `docker swarm unlock` on it"
        )
    return ""


def check_nodes(view: View, nodes: Sequence[Node]) -> None:
    if why := refusal(view, nodes):
        raise FailedPrecondition(why)


def new_queue(
    view: View, selection: Selection, nodes: Sequence[Node], uid: str, now: datetime
) -> RollingReboot:
    return RollingReboot(
        id=RollingReboot.id_for(QUEUE),
        created_at=now,
        updated_at=now,
        uid=uid,
        incarnation=incarnation_of(view),
        selection=selection,
        nodes=tuple(
            QueuedNode(node_id=node.id, name=node.name, boot_id=boot_of(view, node.id))
            for node in nodes
        ),
        since=now,
        deadline=now + LIMIT,
    )


def boot_of(view: View, node: NodeID) -> str:
    machine = machine_of(view, node)
    return machine.boot_id if machine is not None else ""


def ended(queue: RollingReboot, state: QueueState, why: str, now: datetime) -> RollingReboot:
    return replace(queue, state=state, message=why, healthy=(), updated_at=now)


def new_schedule(view: View, request: RebootRequest, now: datetime) -> RebootSchedule:
    """Return the schedule that a user asks for. With `needed`, any node may get its turn."""
    selection = selection_of(request)
    stored = view.keyed(RebootSchedule, SCHEDULE)
    is_new = stored is None or stored.cron != request.cron
    if is_new and (why := why_no_schedule(request.cron, now)):
        raise InvalidArgument(why, field="Cron")
    is_named = selection is Selection.NAMED
    nodes = chosen_nodes(view, selection if is_named else Selection.ALL, request.nodes, None)
    check_nodes(view, nodes)
    return RebootSchedule(
        id=RebootSchedule.id_for(SCHEDULE),
        created_at=now,
        updated_at=now,
        cron=request.cron.strip(),
        selection=selection,
        nodes={node.id: node.name for node in nodes} if is_named else {},
        due_at=next_run(request.cron, now) or now,
    )
