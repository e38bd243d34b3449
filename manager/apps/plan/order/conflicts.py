"""Finds the services of a new version that cannot run beside a dropped one. Pure."""

import posixpath
from collections.abc import Iterator

from manager.apps.plan.order.change import AppChange, Circumstances
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.services.service_specs import can_overlap
from manager.apps.volumes.bind_mounts import with_mounts
from manager.orchestration.updates.rollback_target import earlier_working_spec
from manager.state.app_policies.first_starts import (
    has_work,
    may_start_slowly,
    migrating_tasks,
    tasks_with_canary,
)
from manager.state.kept_networks import aliases_of
from manager.state.view import View, adopted_volumes
from shoal.model.apps.versions import short_name
from shoal.model.defaults import (
    default_update_config,
    endpoint_of,
    host_ports,
    mounts_in,
    protocol_of,
    update_rule,
)
from shoal.model.formats.paths import is_within
from shoal.model.ids import NetworkID
from shoal.model.ingress.routes import routes_of
from shoal.model.objects import Service
from shoal.model.services.endpoint_options import fixed_addresses, fixed_mac
from shoal.model.shoal_labels import OVERLAP, is_on
from shoal.model.sidecars import network_owner
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import FailureAction, TaskState, UpdateOrder
from shoal.model.volumes.data_mounts import Storage, storage_of
from shoal.model.volumes.local_volumes import may_be_same

DEFAULT_STOP_FIRST = default_update_config(UpdateOrder.STOP_FIRST, FailureAction.ROLLBACK)


class Conflicts:
    """The conflicts between the dropped services of one plan and its other steps."""

    def __init__(self, change: AppChange, known: Circumstances) -> None:
        self._change = change
        self._known = known
        steps = change.steps.values()
        self._dropped = [s.before for s in steps if s.before and s.is_dropped]
        self._remaining = [step for step in steps if not step.is_dropped]

    def of(self, dropped: ServiceStep) -> Iterator[tuple[str, str]]:
        """Yield the services in whose way a dropped one is, each with the reason."""
        if (old := dropped.before) is None:
            return
        storage = _storage_in_use(self._change.view, old)
        for step in self._remaining:
            if why := self._why(old, storage, step):
                yield step.spec.name, why

    def _why(self, old: Service, storage: set[Storage], step: ServiceStep) -> str:
        key = short_name(step.spec)
        before = step.before.spec if step.before and not step.is_added else None
        if step.spec.name in self._known.crowded and self._takes_room(old):
            return f"{key} needs its room"
        if step.action is Action.KEEP:
            return ""
        gained = _written(step.spec) - (_written(before) if before else set())
        overlaps = all(is_on(spec.labels, OVERLAP) for spec in (old.spec, step.spec))
        for needed in () if overlaps else sorted(gained):
            if any(_is_same(needed, used) for used in storage):
                return f"{key} takes over {needed.description}, which must have one writer"
        if (old.spec.name, step.spec.name) in self._known.refused:
            return f"{key} takes over {_taken_over(old.spec, step.spec)}"
        if (names := self._change.taken_names(old.spec, step)) and self._starts_others(step):
            return f"{key} takes over its name {min(names)}"
        if self._may_take_port(old.spec, step):
            return f"{key} may need its port in the same network namespace"
        if _is_exclusive(old.spec) and (before is None or _is_exclusive(step.spec)):
            return f"{key} may need its host ports, devices or IP address"
        return self._why_not_beside_new(old, key) if before is None else ""

    def _why_not_beside_new(self, old: Service, key: str) -> str:
        """Any added service may be the dropped one under another name."""
        if _has_unfinished_migration(self._change.view, old):
            return f"it may be migrating data, and {key} may begin the same migration"
        if _stops_first_by_choice(old.spec):
            return (
                f"it is stop-first, so it does not run beside {key}. To avoid that, first"
                " deploy it with deploy.update_config.order: start-first"
            )
        return ""

    def _takes_room(self, old: Service) -> bool:
        """If no dropped service reserves resources, then their IP addresses are missing."""
        return has_reservations(old.spec) or not any(
            has_reservations(service.spec) for service in self._dropped
        )

    def _may_take_port(self, sidecar: ServiceSpec, step: ServiceStep) -> bool:
        """A sidecar that stays also opens its ports in the new tasks of its owner."""
        owner = network_owner(sidecar)
        if owner != step.spec.name:
            return bool(owner) and step.before is None and network_owner(step.spec) == owner
        used, needed = self._known.ports.get(sidecar.name), _target_ports(step.spec)
        is_free = used is not None and None not in needed and needed.isdisjoint(used)
        return step.replaces_tasks and bool(needed) and not is_free

    def _starts_others(self, step: ServiceStep) -> bool:
        """Whether new tasks of other services may look a name up, and keep the old address."""
        return any(
            other.replaces_tasks or other.action in (Action.CREATE, Action.RECREATE)
            for other in self._remaining
            if other is not step
        )


def _has_unfinished_migration(view: View, service: Service) -> bool:
    """Whether a task of the service may be migrating data, or is about to begin."""
    return bool(migrating_tasks(view, [service])) or any(
        may_start_slowly(view, task) and has_work(view, task)
        for task in tasks_with_canary(view, service)
        if task.wanted and TaskState.ASSIGNED <= task.status.state < TaskState.STARTING
    )


def published_ports(spec: ServiceSpec) -> set[str]:
    """Return the ports that a service publishes in either mode, as `8080/tcp`."""
    ports = (*endpoint_of(spec).ports, *host_ports(spec))
    return {f"{p.published_port}/{protocol_of(p)}" for p in ports if p.published_port}


def _taken_over(old: ServiceSpec, new: ServiceSpec) -> str:
    """Name what two services cannot both have."""
    if ports := published_ports(old) & published_ports(new):
        return f"its published port {min(ports)}"
    for network in map(NetworkID, aliases_of(old)):
        before, after = (
            {
                *fixed_addresses(spec.task_template, network),
                fixed_mac(spec.task_template, network),
            }
            for spec in (old, new)
        )
        if shared := (before & after) - {""}:
            return f"its fixed address {min(shared)}"
    return "its redirect"


def has_reservations(spec: ServiceSpec) -> bool:
    """Whether the service's tasks reserve CPUs, memory or generic resources."""
    resources = spec.task_template.resources
    reserved = resources.reservations if resources is not None else None
    return reserved is not None and bool(
        reserved.nano_cpus or reserved.memory_bytes or reserved.generic_resources
    )


def _target_ports(spec: ServiceSpec) -> set[int | None]:
    """Return the ports that get a service's requests; None for a route that names none."""
    backends = filter(None, routes_of(spec).backends.values())
    routed = {options.get("server", {}).get("port") for options in backends}
    return routed | {port.target_port for port in (*endpoint_of(spec).ports, *host_ports(spec))}


def _is_exclusive(spec: ServiceSpec) -> bool:
    """Whether a task has something of its node or network to itself, other than files."""
    return not can_overlap(with_mounts(spec, ()))


def stops_first_by_default(spec: ServiceSpec) -> bool:
    """An own `update_config` can equal the default, but gets no `rollback_config`."""
    return spec.update_config == DEFAULT_STOP_FIRST and spec.rollback_config is not None


def _stops_first_by_choice(spec: ServiceSpec) -> bool:
    """The default order of a service with a volume protects only that volume."""
    is_for_files = stops_first_by_default(spec) and not can_overlap(spec)
    return update_rule(spec).order is UpdateOrder.STOP_FIRST and not is_for_files


def _written(spec: ServiceSpec) -> set[Storage]:
    found = (storage_of(mount) for mount in mounts_in(spec) if not mount.read_only)
    return {storage for storage in found if storage is not None}


def _storage_in_use(view: View, service: Service) -> set[Storage]:
    """Return what a service writes to: now, in its older tasks, or after a rollback."""
    tasks = (task for task in view.tasks_of_service(service.id) if not task.ended)
    specs = (
        service.spec,
        earlier_working_spec(view, service),
        *(t.service_spec for t in tasks),
    )
    adopted = adopted_volumes(view, service)
    anonymous = (
        Storage("volume", name) for name in (adopted.names.values() if adopted else ())
    )
    return {*anonymous, *(storage for spec in specs if spec for storage in _written(spec))}


def _is_same(first: Storage, other: Storage) -> bool:
    """Whether two mounts may have files in common."""
    if first.type != other.type:
        return False
    if first.type == "volume":
        if not may_be_same(first.source, other.source):
            return False
        paths = [posixpath.normpath(f"/{storage.subpath}") for storage in (first, other)]
    else:
        paths = [first.source, other.source]
    return is_within(*paths) or is_within(*reversed(paths))
