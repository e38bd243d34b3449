"""Chooses the spec that an automatic rollback restores. Pure."""

from msgspec.structs import replace

from manager.orchestration.tasks.slots import compare_specs, has_same_tasks
from manager.orchestration.updates.journal_entries import (
    deployed_spec,
    entries_of,
    last_outcome,
    working_spec,
)
from manager.state.app_policies.limited_attempts import gets_one_attempt
from manager.state.serving import awaits_successor
from manager.state.view import View
from shoal.model.apps.scale import is_same_spec, with_scale_of
from shoal.model.apps.spec_journal import Outcome
from shoal.model.defaults import mode_of
from shoal.model.objects import Service, Task
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState


def fallback_spec(view: View, service: Service) -> ServiceSpec | None:
    """Return the last spec that worked if its app has recorded that, else the previous one.

    There is none if that has failed too.
    """
    if (working := earlier_working_spec(view, service)) or not (
        previous := service.previous_spec
    ):
        return working
    if is_same_spec(previous, service.spec):
        return None if gets_one_attempt(view, service) else previous  # it would run again
    has_failed = last_outcome(entries_of(view, service), previous) is Outcome.FAILED
    return None if has_failed else previous


def has_working_spec(view: View, service: Service) -> bool:
    """Whether the service's present spec is the last one that worked."""
    return is_same_spec(working_spec(view, service, entries_of(view, service)), service.spec)


def has_working_tasks(view: View, service: Service) -> bool:
    """Whether the service has the tasks of the last spec that worked, as after a restart."""
    working = working_spec(view, service, entries_of(view, service))
    return working is not None and has_same_tasks(working, service.spec)


def first_tasks(view: View, service: Service) -> list[Task]:
    """Return the coming tasks of a spec that has never worked, if no other task runs.

    A service that was stopped or asleep has no task to replace, so its update monitors these.
    For a task on a down node, it monitors the successor.
    """
    tasks = [task for task in view.tasks_of_service(service.id) if task.wanted]
    if not tasks or any(task.status.state is TaskState.RUNNING for task in tasks):
        return []
    coming = [task for task in tasks if not task.ended and not awaits_successor(view, task)]
    return coming if is_on_trial(view, service) else []


def is_on_trial(view: View, service: Service) -> bool:
    """Whether the service's spec has other tasks than the last one that worked."""
    if (working := earlier_working_spec(view, service)) is None:
        return False
    template = replace(
        working.task_template, force_update=service.spec.task_template.force_update
    )
    return not compare_specs(replace(working, task_template=template), service.spec)[1]


def earlier_working_spec(view: View, service: Service) -> ServiceSpec | None:
    """Return the last spec that worked or was deployed, unless it is present or unknown."""
    spec, previous = service.spec, service.previous_spec
    if previous is None or _worked_on_other_data(view, service):
        return None
    working = deployed_spec(view, service, entries_of(view, service))
    if working is None or mode_of(working) is not mode_of(spec):
        return None
    if is_same_spec(working, spec):
        return None
    if is_same_spec(working, previous):
        return previous
    for task in view.tasks_of_service(service.id):
        if task.wanted and is_same_spec(task.service_spec, working):  # so that it keeps running
            working = replace(working, task_template=task.service_spec.task_template)
    return with_scale_of(working, spec if is_same_spec(spec, previous) else previous)


def _worked_on_other_data(view: View, service: Service) -> bool:
    """Whether the service's data was replaced since a spec last worked."""
    for entry in reversed(entries_of(view, service)):
        if entry.outcome is Outcome.WORKED or entry.has_new_data:
            return entry.outcome is not Outcome.WORKED
    return False
