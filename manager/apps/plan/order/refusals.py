"""Finds the steps that the Engine API's checks refuse while a dropped service exists."""

from collections.abc import Sequence

from manager.apps.plan.order.change import AppChange
from manager.apps.plan.steps import Action, ServiceStep
from manager.cluster_objects.services import check_against_cluster
from manager.store.draft import Draft
from manager.store.tables import Tables
from shoal.model.changes import Delete, Update
from shoal.model.errors import ClusterError
from shoal.model.objects import Service


def refused_pairs(change: AppChange) -> frozenset[tuple[str, str]]:
    """Return each dropped service with each service that cannot be written beside it."""
    steps = change.steps.values()
    dropped = [step.before for step in steps if step.before and step.action is Action.REMOVE]
    if not dropped:
        return frozenset()
    beside_all = _beside(change.after, dropped)
    written = (step for step in steps if step.action not in (Action.KEEP, Action.REMOVE))
    return frozenset(
        (old.spec.name, step.spec.name)
        for step in written
        if not _is_accepted(beside_all, step)
        for old in dropped
        if not _is_accepted(_beside(change.after, [old]), step)
    )


def _beside(after: Tables, dropped: Sequence[Service]) -> Tables:
    draft = Draft(after)
    for service in dropped:
        draft.put(service)
    return draft


def _is_accepted(after: Tables, step: ServiceStep) -> bool:
    """Whether the checks pass a step, if all other steps are done."""
    if (service := after.service_named(step.spec.name)) is None:
        return True
    unwritten = Draft(after)
    is_update = step.action is Action.UPDATE
    unwritten.apply([Update(step.before) if step.before and is_update else Delete(service)])
    try:
        check_against_cluster(unwritten, step.spec, service.id)
    except ClusterError:
        return False
    return True
