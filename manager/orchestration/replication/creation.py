"""Creates the records of new replicated volumes, and chooses their nodes. Pure."""

from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple

from manager.orchestration.replication import nodes
from manager.orchestration.replication.changes import creation
from manager.orchestration.replication.groups import VolumeGroup, group_of
from manager.orchestration.scheduler.replicated_volumes import volumes_to_create
from manager.orchestration.scheduler.schedule import keep_pending, try_placement
from manager.state.node_fit.filters import Filter
from manager.state.view import View, incarnation_of
from shoal.model.changes import Change, Decision, Group
from shoal.model.ids import IdSource, NodeID
from shoal.model.objects import Task
from shoal.model.replication.records import COPIES, Phase, VolumeRecord
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why, parse_cause
from shoal.model.volumes.copies_label import initial_size, labels_of
from shoal.model.volumes.local_volumes import volume_mounts


class NewVolume(NamedTuple):
    """A volume that gets its first record."""

    name: str
    size: int
    labels: dict[str, str]


def decide(view: View, key: str, now: datetime, ids: IdSource) -> Decision:
    """Create the labelled volumes of one task that waits for them, or say why not.

    The next run takes the next task, and sees the space that this one has taken.
    """
    del key
    groups: list[Group] = []
    for task in view.pending_tasks():
        if task.status.state is not TaskState.PENDING or not (
            names := volumes_to_create(view, task)
        ):
            continue
        mounts = reversed(volume_mounts(task.service_spec))
        labels = {mount.source: dict(labels_of(mount)) for mount in mounts if labels_of(mount)}
        new = [NewVolume(name, initial_size(labels[name]), labels[name]) for name in names]
        primary, why = _primary_for(view, task, new, now)
        made = why if primary is None else create(view, new, primary, Phase.CREATING, now, ids)
        if not isinstance(made, str):
            groups.append(Group(tuple(made), f"create replicated volume {', '.join(names)}"))
            break
        cause = Why.VOLUME_NOT_CREATED(", ".join(names), inner=parse_cause(made))
        groups += keep_pending([task], cause, now)
    return Decision(groups=tuple(groups))


def create(
    view: View,
    new: Sequence[NewVolume],
    primary: NodeID,
    phase: Phase,
    now: datetime,
    ids: IdSource,
) -> list[Change] | str:
    """Return the changes that create volumes with this primary, or why none can have a copy."""
    group, sizes = _group(view, new), _sizes(new)
    able = [node.id for node in nodes.best_for_copies(view, sizes, group.specs, (primary,))]
    if not able:
        return nodes.why_no_second_node(view, sizes, group.specs, primary)
    used = [node for volume in group.volumes for node in volume.record.copies if node in able]
    records = (
        VolumeRecord(
            name=volume.name,
            uid=ids.new(),
            epoch=1,
            phase=phase,
            primary=primary,
            copies=(primary, (used or able)[0]),
            current=(primary,),
            size=volume.size,
            labels=volume.labels,
        )
        for volume in new
    )
    return [creation(view, record, now, incarnation_of(view)) for record in records]


def primary_choices(view: View, new: Sequence[NewVolume]) -> list[list[NodeID]]:
    """Return the nodes that can be the primary of new volumes, in ranks, the best first.

    If a cluster's only manager is one of just two such nodes, it gets the primary, so that the
    worker may fail freely. With more nodes it gets none, since nobody could promote the copy.
    """
    group = _group(view, new)
    able = [node.id for node in nodes.best_for_copies(view, _sizes(new), group.specs, ())]
    if group.volumes:
        return [[node for node in able if node == group.volumes[0].record.primary]]
    manager = nodes.only_manager(view)
    best = [node for node in able if (node == manager) == (len(able) <= COPIES)]
    return [best, able] if best and best != able else [able]


def _primary_for(
    view: View, task: Task, new: Sequence[NewVolume], now: datetime
) -> tuple[NodeID | None, str]:
    """Return the node that the scheduler would choose for the task, or why there is none."""
    node, why = None, ""
    for choices in primary_choices(view, new):
        node, why = try_placement(view, task, _among(view, choices, new), now)
        if node is not None:
            break
    return node, why


def _among(view: View, choices: Sequence[NodeID], new: Sequence[NewVolume]) -> Filter:
    specs, sizes = _group(view, new).specs, _sizes(new)
    return lambda _demand, node, _load: (
        None
        if node.id in choices
        else Why.OTHER(
            nodes.why_not_for_copies(view, node, sizes, specs)
            or "the other replicated volumes of its services are on another node"
        )
    )


def _group(view: View, new: Sequence[NewVolume]) -> VolumeGroup:
    return group_of(view, (volume.name for volume in new))


def _sizes(new: Sequence[NewVolume]) -> nodes.Sizes:
    return {volume.name: volume.size for volume in new}
