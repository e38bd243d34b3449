"""Chooses the node on which to restore a volume whose own node is down or removed. Pure."""

from shlex import quote

from manager.orchestration.scheduler.volume_advice import is_lost, why_ruled_out
from manager.orchestration.scheduler.volume_claims import report_of
from manager.orchestration.tasks.global_nodes import accepts_new_tasks
from manager.state.view import View, primary_of
from manager.volumes.replication.primary_only import why_not_restored
from shoal.model.api.volume_transfer import RestoreTarget
from shoal.model.errors import FailedPrecondition
from shoal.model.ids import NodeID
from shoal.model.objects import Node
from shoal.model.volumes.locations import VolumeClaim


def restore_target(view: View, volume: str, me: NodeID) -> RestoreTarget:
    """Pick a node, preferring one that meets constraints and has related volumes."""
    if (primary := primary_of(view, volume)) is not None:
        if is_lost(view.node(primary)):
            raise FailedPrecondition(why_not_restored(volume))
        return RestoreTarget()
    claims = [claim for claim in view.all_keyed(VolumeClaim) if claim.volume == volume]
    having = {node.id for node in view.nodes() if volume in report_of(view, node.id).local}
    homes = {claim.node_id for claim in claims} or having
    if not homes or not all(is_lost(view.node(home)) for home in homes):
        return RestoreTarget()
    names = sorted({claim.service for claim in claims})
    services = [service for name in names if (service := view.service_named(name))]
    with_others = {c.node_id for name in names for c in view.all_keyed(VolumeClaim, name)}

    def excluded_by(node: Node) -> list[str]:
        return [why for service in services if (why := why_ruled_out(service.spec, node))]

    def rank(node: Node) -> tuple[int | bool, ...]:
        return (
            not accepts_new_tasks(node),
            len(excluded_by(node)),
            node.id not in with_others,
            node.id in having,
            all(claim.hostname != node.hostname for claim in claims),
            node.id != me,
        )

    node = min(
        (candidate for candidate in view.nodes() if candidate.is_connected),
        key=rank,
        default=None,
    )
    if node is None:
        raise FailedPrecondition(f"no node is up on which volume {volume} could be restored")
    obstacle = ""
    if excluded := excluded_by(node):
        obstacle = excluded[0]
    elif services and not accepts_new_tasks(node):
        obstacle = (
            f"that node accepts no tasks: run `shoal node activate {quote(node.name)}` as an"
            " admin"
        )
    return RestoreTarget(node_id=node.id, hostname=node.name, obstacle=obstacle)
