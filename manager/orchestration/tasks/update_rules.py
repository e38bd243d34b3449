"""Selects the update or rollback settings that currently apply to a service. Pure."""

from manager.orchestration.tasks.sidecar_pairs import would_share_ports
from manager.orchestration.tasks.slots import (
    OutdatedTasks,
    SlotKey,
    slot_key_of,
    unreachable,
    why_it_must_leave,
)
from manager.state.app_policies.job_runs import updates_like_job
from manager.state.app_policies.kept_files import handover_in_slot, stored_paths
from manager.state.app_policies.lone_workers import is_lone_worker, may_be_unused
from manager.state.app_policies.roles import seen_ports
from manager.state.rollout_order import replaces_stateless
from manager.state.serving import is_wanted_and_running
from manager.state.view import View, adopted_volumes, has_claimed_anonymous_volume
from shoal.model.defaults import UpdateRule, host_ports, moves_start_first, update_rule
from shoal.model.objects import Service, Task
from shoal.model.sidecars import network_owner
from shoal.model.states import UpdateOrder, UpdateState

ROLLBACK_STATES = frozenset(
    {
        UpdateState.ROLLBACK_STARTED,
        UpdateState.ROLLBACK_PAUSED,
        UpdateState.ROLLBACK_COMPLETED,
    }
)


def rolls_back(service: Service) -> bool:
    """Whether the service's last update is a rollback."""
    return service.update_status is not None and service.update_status.state in ROLLBACK_STATES


def rule_of(service: Service) -> UpdateRule:
    """Return the settings of the update or rollback that is in progress."""
    return update_rule(service.spec, rollback=rolls_back(service))


def starts_first(view: View, service: Service, slot_key: SlotKey) -> bool:
    """Whether the new task is to start while the old one runs, and can.

    Not if both tasks would need the same host-mode port (global services), share anonymous
    volumes, or share ports in one owner's network namespace (sidecars). Nor for a
    lone worker or a probable job, or if the new task gets the old one's files.
    """
    is_start_first = rule_of(service).order is UpdateOrder.START_FIRST
    overlaps = is_start_first or replaces_stateless(view, service, *slot_key)
    if not overlaps or adopted_volumes(view, service) or updates_like_job(view, service):
        return False
    if is_lone_worker(view, service) or _hands_over_files(view, service, slot_key):
        return False
    if network_owner(service.spec) and would_share_ports(view, service.id, *slot_key):
        return False
    return not (slot_key[1] and any(p.published_port for p in host_ports(service.spec)))


def moves_without_stop(view: View, service: Service) -> bool:
    """Whether a task that moves to another node runs until its successor does."""
    runs_alone = updates_like_job(view, service) or is_lone_worker(view, service)
    overlaps = moves_start_first(service.spec) and not runs_alone
    return overlaps and not has_claimed_anonymous_volume(view, service)


def leaving_task(view: View, service: Service) -> Task | None:
    """Return the only task of a service that may be unused, if it needs a successor.

    An unhealthy task is left out, because the port watch never asks about it.
    """
    if not may_be_unused(view, service):
        return None
    living = [t for t in view.tasks_of_service(service.id) if t.wanted and not t.ended]
    if len(living) != 1 or not is_wanted_and_running(task := living[0]):
        return None
    is_due = OutdatedTasks(view, service).includes(task) or why_it_must_leave(view, task)
    return task if is_due and not unreachable(view, task) else None


def awaits_client_check(view: View, service: Service) -> bool:
    """Whether the order is open until `ingress.port_watch` has asked the old task's node.

    The last answer may be days old. The watch also stores that a node has not answered.
    """
    task, seen = leaving_task(view, service), seen_ports(view, service)
    return task is not None and seen is not None and seen.leaving_task != task.id


def _hands_over_files(view: View, service: Service, slot_key: SlotKey) -> bool:
    tasks = filter(stored_paths, view.tasks_of_service(service.id))
    living = [task for task in tasks if not task.ended and slot_key_of(task) == slot_key]
    return handover_in_slot(view, living, service.spec) is not None
