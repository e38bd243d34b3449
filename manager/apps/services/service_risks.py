"""Finds the risks of one service's update, and of ending its tasks. Pure."""

from collections.abc import Iterable

from manager.orchestration.services.replicated_mode import removed_by_scaling
from manager.orchestration.tasks.slots import compare_specs
from manager.state.app_policies.first_starts import (
    may_be_migrating,
    migrating_clients,
    migrating_tasks,
    started_service,
)
from manager.state.app_policies.migrating_runs import runs_cut_off_by
from manager.state.view import View, adopted_volumes
from shoal.model.apps.risks import (
    RiskKind,
    RiskyChange,
    service_risk,
    sharing_risk,
    update_risks,
)
from shoal.model.apps.versions import app_of
from shoal.model.autoscaling.settings import most_replicas
from shoal.model.canary.records import is_candidate
from shoal.model.defaults import Mode, is_global, is_job, mode_of
from shoal.model.objects import Service, Task
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.data_mounts import data_mounts
from shoal.model.volumes.locations import SharingConsent


def adopted_paths(view: View, service: Service) -> list[str]:
    """Return the container paths of the anonymous volumes that the service keeps."""
    record = adopted_volumes(view, service)
    return sorted(record.names) if record is not None else []


def service_risks(view: View, service: Service, spec: ServiceSpec) -> list[RiskyChange]:
    """Return the risks of updating the service to this spec."""
    return [
        *update_risks(service.spec, spec, adopted_paths(view, service)),
        *_of_further_replicas(view, service, spec),
        *migration_risks(view, _ended_by(view, service, spec)),
    ]


def _of_further_replicas(view: View, service: Service, spec: ServiceSpec) -> list[RiskyChange]:
    """Files that were harmless when the second replica came may have got a database since."""
    record = view.keyed(SharingConsent, service.id)
    if record is None or mode_of(spec) is not Mode.REPLICATED:
        return []
    shared = [one for one in data_mounts(spec).values() if one.source in record.unasked]
    grows = 1 < most_replicas(service.spec) < most_replicas(spec)
    return [sharing_risk(spec, shared)] if shared and grows else []


def _ended_by(view: View, service: Service, spec: ServiceSpec) -> list[Task]:
    """Return the tasks that an update ends, if a migration needs one of the service's."""
    tasks = _needed_by_migrations(view, [service])
    if not tasks or mode_of(spec) is not mode_of(service.spec):
        return tasks
    if not compare_specs(service.spec, spec)[0]:
        return tasks
    return [] if is_global(spec) else removed_by_scaling(view, service, most_replicas(spec))


def _needed_by_migrations(view: View, services: Iterable[Service]) -> list[Task]:
    """Return the services' tasks that may be migrating data, or serve data to one that is."""
    chosen = list(services)
    tasks = [task for service in chosen for task in view.tasks_of_service(service.id)]
    # A one-off task does not serve itself: a command that names it means to end it.
    for_runs = {task.id for task, run in runs_cut_off_by(view, tasks) if run.id != task.id}
    serving = (t for t in tasks if t.id in for_runs or any(migrating_clients(view, t)))
    return [*migrating_tasks(view, chosen), *serving]


def migration_risks(view: View, ended: Iterable[Task]) -> list[RiskyChange]:
    """Return what every command says before it ends these tasks: a risk for each service."""
    tasks = list(ended)
    return [*_of_services(view, tasks), *_of_runs(view, tasks)]


def _of_runs(view: View, ended: Iterable[Task]) -> list[RiskyChange]:
    runs = {run.service_spec.name: run.service_spec for _, run in runs_cut_off_by(view, ended)}
    return [
        service_risk(
            RiskKind.MIGRATION_ENDED,
            spec,
            "this command of `shoal run` may be migrating data, and ending it, or its database,"
            " can leave that data incomplete. Wait for it, or end it with"
            f" `shoal app stop {name}`",
        )
        for name, spec in sorted(runs.items())
    ]


def _of_services(view: View, ended: Iterable[Task]) -> list[RiskyChange]:
    cut_off = (t for task in ended for t in (task, *migrating_clients(view, task)))
    names = {started_service(t.service_spec) for t in cut_off if may_be_migrating(view, t)}
    return [
        service_risk(
            RiskKind.MIGRATION_ENDED,
            service.spec,
            "it may be importing or migrating data, and ending its task, or that of its"
            " database, can leave that data incomplete. To avoid that, wait until `shoal ps"
            f" {app_of(service.spec.labels)}` shows that it"
            f" {'has completed' if is_job(service.spec) else 'is ready'}",
        )
        for service in filter(None, map(view.service_named, sorted(names)))
    ]


def stop_risks(view: View, services: Iterable[Service]) -> list[RiskyChange]:
    """Return the risks of ending all tasks of these services, and their canaries."""
    return migration_risks(view, _needed_by_migrations(view, services))


def canary_risks(view: View, app: str) -> list[RiskyChange]:
    """Return the risks of ending all canaries of an app."""
    tasks = migrating_tasks(view, view.services_of_app(app))
    return migration_risks(view, (t for t in tasks if is_candidate(t.service_spec.labels)))
