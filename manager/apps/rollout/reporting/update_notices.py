"""The notices about an update that a lack of nodes or room has changed. Pure."""

from collections.abc import Iterator

from manager.apps.services.waiting_notices import waiting_warnings
from manager.apps.verdict.verdict import Failed, ServiceVerdict, Working
from manager.orchestration.tasks.update_rules import rule_of
from manager.state.app_policies.lone_workers import is_lone_worker
from manager.state.slot_marks import is_prepared_first
from manager.state.view import View, adopted_volumes
from shoal.model.apps.versions import app_of, short_name
from shoal.model.apps.warnings import Note, warning_notices
from shoal.model.objects import Service
from shoal.model.sidecars import is_sidecar
from shoal.model.states import UpdateOrder


def update_notices(view: View, service: Service, look: ServiceVerdict) -> Iterator[Note]:
    """Yield the notices about a service that a rollout watches."""
    waiting = look.tasks.waiting
    if isinstance(look, Working):
        yield from warning_notices(waiting_warnings(view, service, waiting))
    if waiting.risks_majority and isinstance(look, Failed):
        yield _majority_notice(service)
    if _stops_first_for_room(view, service, look):
        yield (
            f"service {short_name(service.spec)} stops each old task first where the new one"
            " does not fit beside it: no node has its host-mode port or its reservations free"
        )


def _stops_first_for_room(view: View, service: Service, look: ServiceVerdict) -> bool:
    if service.update is None or rule_of(service).order is not UpdateOrder.START_FIRST:
        return False
    if (
        adopted_volumes(view, service)
        or is_sidecar(service.spec)
        or is_lone_worker(view, service)
    ):
        return False  # they stop first in any case
    tasks = (*look.tasks.coming, *look.tasks.running)
    return any(is_prepared_first(task) for task in tasks)


def _majority_notice(service: Service) -> str:
    """Explain why the replicas of a cluster are not updated."""
    name = short_name(service.spec)
    return (
        f"the replicas of {name} are members of a cluster, and one has no node, so stopping"
        " another puts the majority at risk. Bring the node back and try again. To accept an"
        f" outage instead, first run `shoal app stop {app_of(service.spec.labels)}/{name}`"
    )
