"""Chooses the spec that an automatic rollback restores. Pure."""

from msgspec.structs import replace

from manager.orchestration.orchestrator.slots import compare_specs
from manager.view import View
from shoal.model.apps.ledger import AppLedger
from shoal.model.apps.scale import is_same_spec, with_scale_of
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.defaults import mode_of
from shoal.model.objects import Service, Task
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState


def fallback_spec(view: View, service: Service) -> ServiceSpec | None:
    """Return the last spec that worked if its app has recorded that, else the previous one."""
    return earlier_working_spec(view, service) or service.previous_spec


def has_working_spec(view: View, service: Service) -> bool:
    """Whether the service's present spec is the last one that worked."""
    name, app = service.spec.name, app_of(service.spec.labels)
    ledger = view.keyed(AppLedger, app)
    number = ledger.working.get(name, 0) if ledger is not None else 0
    version = view.keyed(AppVersion, f"{app}/{number}")
    return version is not None and is_same_spec(version.services.get(name), service.spec)


def first_tasks(view: View, service: Service) -> list[Task]:
    """Return the coming tasks of a spec that has never worked, if no other task runs.

    A service that was stopped or asleep has no task to replace, so its update monitors these.
    """
    tasks = [task for task in view.tasks_of_service(service.id) if task.wanted]
    if not tasks or any(task.status.state is TaskState.RUNNING for task in tasks):
        return []
    working = earlier_working_spec(view, service)
    if working is None:
        return []
    template = replace(
        working.task_template, force_update=service.spec.task_template.force_update
    )
    if compare_specs(replace(working, task_template=template), service.spec)[1]:
        return []
    return [task for task in tasks if not task.ended]


def earlier_working_spec(view: View, service: Service) -> ServiceSpec | None:
    """Return the last spec that worked, unless it is the present one or is not known."""
    spec, previous, app = service.spec, service.previous_spec, app_of(service.spec.labels)
    ledger = view.keyed(AppLedger, app) if app else None
    if ledger is None or previous is None:
        return None
    versions = view.all_keyed(AppVersion, app)
    specs = {version.number: version.services.get(spec.name) for version in versions}
    working = specs.get(ledger.working.get(spec.name, 0))
    is_up_to_date = all(map(ledger.knows, versions)) and any(
        is_same_spec(previous, known) for known in specs.values()
    )
    if working is None or not is_up_to_date or mode_of(working) is not mode_of(spec):
        return None
    if is_same_spec(working, spec):
        return None
    if is_same_spec(working, previous):
        return previous
    for task in view.tasks_of_service(service.id):
        if task.wanted and is_same_spec(task.service_spec, working):  # so that it keeps running
            working = replace(working, task_template=task.service_spec.task_template)
    return with_scale_of(working, spec if is_same_spec(spec, previous) else previous)
