"""Waivers that keep tasks running when a restore invalidates their constraints. Pure.

A restore demotes unresponsive managers and drops node labels added since the backup. A waiver
lasts until its task ends or its node meets the constraint again. New tasks never have one.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from manager.state.keyed_changes import edit
from manager.state.view import View
from shoal.model.changes import Change, Delete, Update
from shoal.model.cluster_backups import ConstraintWaivers
from shoal.model.errors import InvalidArgument
from shoal.model.ids import NodeID, TaskID
from shoal.model.objects import Node, Task
from shoal.model.services.constraints import Constraint, matches, parse_all
from shoal.model.spec.service import ServiceSpec

_SET_BY_MANAGERS = ("node.role", "node.labels.")


def may_stay(view: View, task: Task, spec: ServiceSpec, node: Node) -> bool:
    """Whether each constraint of `spec` is met or waived. Raises `InvalidArgument`."""
    if not (unmet := _unmet(spec, node)):
        return True
    stored = view.keyed(ConstraintWaivers, node.id)
    waived = stored.by_task.get(task.id, ()) if stored is not None else ()
    return not task.ended and all(constraint.text in waived for constraint in unmet)


def grant(view: View) -> Iterator[Change]:
    """Waive the constraints that would stop tasks after a restore."""
    for node in view.nodes():
        if (needed := _needed(view, node)) or view.keyed(ConstraintWaivers, node.id):
            yield from edit(view, ConstraintWaivers, node.id, None, by_task=needed)


def withdraw(view: View, identity: NodeID) -> Iterator[Change]:
    """Drop the waivers of a node that are no longer needed."""
    stored, node = view.keyed(ConstraintWaivers, identity), view.node(identity)
    if stored is None or node is None:
        return
    needed = _needed(view, node)
    left = {
        task: still
        for task, waived in stored.by_task.items()
        if (still := tuple(text for text in waived if text in needed.get(task, ())))
    }
    if not left:
        yield Delete(stored)
    elif left != stored.by_task:
        yield Update(replace(stored, by_task=left))


def _needed(view: View, node: Node) -> dict[TaskID, tuple[str, ...]]:
    needed = {}
    for task in view.tasks_of_node(node.id):
        service = view.service(task.service_id)
        if service is None or task.ended or not task.wanted:
            continue
        try:
            unmet = (*_unmet(task.service_spec, node), *_unmet(service.spec, node))
        except InvalidArgument:
            continue
        if texts := {
            constraint.text
            for constraint in unmet
            if constraint.key.lower().startswith(_SET_BY_MANAGERS)
        }:
            needed[task.id] = tuple(sorted(texts))
    return needed


def _unmet(spec: ServiceSpec, node: Node) -> list[Constraint]:
    placement = spec.task_template.placement
    constraints = parse_all(placement.constraints) if placement is not None else ()
    return [constraint for constraint in constraints if not matches(constraint, node)]
