"""Says why an update leaves a service without a running task. Pure."""

from manager.apps.plan.order.change import AppChange, Circumstances
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.services.service_specs import can_overlap
from manager.apps.volumes.bind_mounts import with_mounts
from manager.orchestration.tasks.slots import SlotKey, by_slot, slot_key_of
from manager.orchestration.tasks.update_rules import starts_first
from manager.state.app_policies.kept_files import handover, stored_paths
from manager.state.app_policies.lone_workers import is_lone_worker
from manager.state.database_servers import server_of
from manager.state.member_groups import group_of
from manager.state.rollout_order import is_stateless
from manager.state.view import View, adopted_volumes
from shoal.model.apps.versions import short_name
from shoal.model.defaults import (
    Mode,
    host_ports,
    is_job,
    is_on_host_network,
    mode_of,
    replicas_of,
    update_rule,
    written_mounts,
)
from shoal.model.objects import Service
from shoal.model.run_options import run_options
from shoal.model.services.endpoint_options import has_fixed_address
from shoal.model.shoal_labels import OVERLAP, is_on
from shoal.model.sidecars import is_sidecar, network_owner
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import UpdateOrder
from shoal.model.volumes.data_mounts import data_mounts
from shoal.model.volumes.database_mounts import database_mounts

_START_FIRST = "deploy.update_config.order: start-first"


def keeps_data(view: View, step: ServiceStep) -> bool:
    """Whether the service has data that only one task at a time may open."""
    has_files = data_mounts(step.spec) and not is_on(step.spec.labels, OVERLAP)
    return bool(has_files or adopted_volumes(view, step.before))


def gets_first_volume(change: AppChange, step: ServiceStep) -> bool:
    """Whether an update is stop-first only for files that none of its old tasks writes."""
    view, spec = change.view, step.spec
    if step.action is not Action.UPDATE or step.before is None or not change.old_tasks(step):
        return False
    if is_sidecar(spec) or adopted_volumes(view, step.before) or group_of(change.after, spec):
        return False
    tasks = (task for task in view.tasks_of_service(step.before.id) if not task.ended)
    return (
        not can_overlap(spec)
        and can_overlap(with_mounts(spec, ()))
        and all(is_stateless(task.service_spec) and not stored_paths(task) for task in tasks)
        and is_stateless(step.before.spec)
    )


def why_all_stop(change: AppChange, known: Circumstances, step: ServiceStep) -> str:
    """Return why new tasks for the service mean downtime, with advice; "" if they do not.

    A service without tasks is judged as if it had started.
    """
    service, running = change.updated(step), change.running(step)
    if service is None or _gets_new_owner(change, known, step):
        return ""
    if is_lone_worker(change.view, service):
        return ""  # it has no clients
    is_in_place = step.spec.name in known.in_place
    slots = [slot_key_of(task) for task in running] or _expected_slots(change.view, service)
    spec, count = step.spec, len(slots)
    if mode_of(spec) is Mode.REPLICATED:
        count = min(count, replicas_of(spec))
    if not count:
        return ""
    overlaps = starts_first(change.view, service, slots[0])
    if (overlaps or step.order.starts_first) and not is_in_place:
        return ""
    if count > 1 and not 0 < update_rule(spec).parallelism < count:
        return (
            f"all {count} replicas stop together. To replace one at a time, set"
            " deploy.update_config.parallelism: 1"
        )
    if count > 1 and not _has_node_ports(spec):
        return ""
    cause = _why_stop_first(change.view, step, is_in_place=is_in_place)
    if any(handover(change.view, task, spec, stored_paths(task)) for task in running):
        cause = "the new task gets the files that the old one has outside its volumes"
    tasks = "its only task stops" if count == 1 else "each node's task stops"
    return f"{tasks} before the new one starts, because {cause}"


def _expected_slots(view: View, service: Service) -> list[SlotKey]:
    """A global service is expected on the nodes on which it has had tasks."""
    if is_job(service.spec):
        return []
    if mode_of(service.spec) is Mode.REPLICATED:
        return [(slot, "") for slot in range(1, replicas_of(service.spec) + 1)]
    return list(by_slot(view.tasks_of_service(service.id)))


def _gets_new_owner(change: AppChange, known: Circumstances, step: ServiceStep) -> bool:
    """Such a sidecar moves with its owner, whose order then decides.

    A preview or a held canary has its dependencies updated first. Their sidecars wait for the
    promotion, and are then updated alone.
    """
    owner = change.steps.get(network_owner(step.spec))
    if owner is None or owner.action is Action.KEEP:
        return False
    if known.is_held and _has_dependent(change, owner):
        return False
    return owner.replaces_tasks or owner.before is None


def _has_dependent(change: AppChange, owner: ServiceStep) -> bool:
    others = (step for step in change.steps.values() if not is_sidecar(step.spec))
    return any(wait.service == owner.spec.name for step in others for wait in step.depends_on)


def _has_node_ports(spec: ServiceSpec) -> bool:
    """Whether clients reach each task at its node's own port, so that no other one steps in."""
    is_published = any(port.published_port for port in host_ports(spec))
    return is_published or is_on_host_network(spec.task_template)


def _why_stop_first(view: View, step: ServiceStep, *, is_in_place: bool) -> str:
    spec = step.spec
    written = [mount.source for mount in written_mounts(spec)]
    placement = spec.task_template.placement
    if _has_node_ports(spec):
        return "two tasks cannot share a port of their node"
    if has_fixed_address(spec):
        return "two tasks cannot share its fixed IP address"
    if adopted := adopted_volumes(view, step.before):
        return (
            f"two tasks cannot share its anonymous volume at {min(adopted.names, default='')}"
        )
    if written and not is_on(spec.labels, OVERLAP):
        return _why_files_are_not_shared(spec, written[0])
    if "device" in run_options(spec.labels):
        return "two tasks cannot share its device"
    if is_in_place:
        return "no node has room for both. To avoid that, lower deploy.resources.reservations"
    if update_rule(spec).order is UpdateOrder.START_FIRST:
        owner = view.service_named(network_owner(spec))
        return f"both would use the ports of {short_name(owner.spec if owner else spec)}"
    if group_of(view, spec) is not None:
        return "a member of a cluster must not run twice"
    if placement is not None and placement.max_replicas:
        return f"it has max_replicas_per_node. To avoid that, set {_START_FIRST}"
    return f"it is stop-first. To avoid that, set {_START_FIRST}"


def _why_files_are_not_shared(spec: ServiceSpec, source: str) -> str:
    container = spec.task_template.container_spec
    if container is not None and (server := server_of(container, None)) is not None:
        return f"two {server.product} servers cannot share the files in {source}"
    if database_mounts(spec):
        return f"two database servers cannot share the files in {source}"
    return (
        f"it writes to {source}. If two versions of the program can share those files, which no"
        " database can, set x-shoal-overlap: true"
    )
